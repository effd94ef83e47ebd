package waitqueue

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrGone means that the waiter's key no longer exists.
	ErrGone = errors.New("the key was deleted")
	// errGoneWithLease means that the key is gone and that the waiter's session is lost.
	errGoneWithLease = errors.New("the key was deleted with its lease")
	// ErrTaken means that another key is ahead in the wait queue.
	ErrTaken = errors.New("the wait queue is not empty")
	// ErrUnrelated means that a key under the prefix was not written by the recipe.
	ErrUnrelated = await.ErrUnrelated
)

// Blocked is the error of a call that stopped waiting while another key, Key, was ahead of it in
// the queue.
type Blocked = await.Blocked

// CheckLeased returns ErrUnrelated if kv has no lease. Every holder and waiter has one, so such a
// key would block the queue forever. It cannot be skipped, because etcd's clients wait for it.
//
// kv must not come from a read with [sdk.WithKeysOnly].
func CheckLeased(kv sdk.KV) error {
	if kv.Lease != 0 {
		return nil
	}
	if name, ok := strings.CutSuffix(kv.Key, "/"+keyspace.QueuePause); ok {
		return fmt.Errorf("%w: %q is the pause of a work queue named %q; "+
			"end it with 'muster ctl queue resume', or use another name", ErrUnrelated, kv.Key, name)
	}
	return fmt.Errorf("%w: %q has no lease and will never be released; "+
		"it may hold the data of another recipe or program, so use another name", ErrUnrelated, kv.Key)
}

// Busy converts err, which must match ErrTaken, into an error that wraps the given sentinel error
// of a recipe. The result identifies the key that is ahead in the queue.
func Busy(sentinel error, name string, err error) error {
	if b, ok := errors.AsType[*Blocked](err); ok {
		return &Blocked{Key: b.Key, Err: fmt.Errorf("%w: %s", sentinel, name)}
	}
	return fmt.Errorf("%w: %s: %w", sentinel, name, err)
}

// GrantsFor returns a message that lists the permissions that a recipe needs, and the commands that
// grant them. It is for recipes that keep their state in the key NAME.
func GrantsFor(name string) string {
	const grant = "muster ctl role grant-permission ROLE readwrite"
	return fmt.Sprintf("the user needs read and write permission for the key %[2]q and the prefix %[3]q; to grant it, run: %[1]s %[2]q; %[1]s %[3]q --prefix", grant, name, name+"/")
}

// withContextError wraps err so that it also matches ctx.Err() and context.Cause(ctx), if ctx has
// ended.
func withContextError(ctx context.Context, err error) error {
	for _, reason := range []error{context.Cause(ctx), ctx.Err()} {
		if reason != nil && !errors.Is(err, reason) {
			err = fmt.Errorf("%w: %w", reason, err)
		}
	}
	return err
}
