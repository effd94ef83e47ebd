package issuer

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// ErrKeysMissing is the [Issuer.Problem] of a member that cannot obtain the keys of a trusted CA.
var ErrKeysMissing = errors.New("this member lacks the private keys of the cluster's CAs")

const importRemedy = "stop a member, run 'muster pki import FILE --data-dir DIR' with the file from 'muster pki export', and start it again; " +
	"without such a file, see 'muster pki reset'"

// syncTimeout bounds one attempt to follow the trust.
const syncTimeout = 10 * time.Second

// isSettled reports whether sync would have nothing to do, judging by the member's current view.
func (i *Issuer) isSettled() bool {
	v, ring := i.node.View(), i.ring.Load()
	t := v.Auth.Trust()
	if t == nil || ring == nil {
		return t == nil && ring == nil
	}
	return holds(ring, t) && i.nextOwnChange(v) == nil && (!i.isLeader() || len(removedMembers(v)) == 0)
}

func holds(ring *keyring.Keyring, t *enroll.Trust) bool {
	return ring != nil && reflect.DeepEqual(ring.Trust(), *t)
}

func (i *Issuer) isLeader() bool { return i.node.Leader() == i.node.ID() }

// poke makes Run catch up without waiting for its next poll.
func (i *Issuer) poke() { chanutil.Signal(i.wake) }

// sync makes the keyring and the replicated trust agree, and then updates the members' identities.
func (i *Issuer) sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if !chanutil.Acquire(ctx, i.syncing) {
		return ctx.Err()
	}
	defer func() { <-i.syncing }()
	v, err := i.latest(ctx)
	if err != nil || v.Auth.Trust() == nil && !i.Active() {
		return err
	}
	if err := i.publishKeyring(ctx, v.Auth.Trust()); err != nil {
		return err
	}
	// Nothing else happens without the keys. A restored cluster thus keeps its snapshot's
	// generation until they are imported.
	if err := i.followTrust(ctx); err != nil {
		return err
	}
	if err := i.listSelf(ctx); err != nil {
		return err
	}
	if !i.isLeader() {
		return nil
	}
	return i.revokeRemoved(ctx)
}

// publishKeyring replicates the keyring's trust if t is missing or earlier. That is the case in a
// new cluster, after a restore from a snapshot that is older than the imported keys, and after a reset.
func (i *Issuer) publishKeyring(ctx context.Context, t *enroll.Trust) error {
	ring := i.ring.Load()
	if ring == nil {
		return nil
	}
	next, previous := ring.Trust(), uint64(0)
	if t != nil {
		if keyring.Compare(&next, t) != keyring.Later {
			return i.publishExport(ctx, &next, t)
		}
		// The snapshot lacks the hosts' reports of the keyring's generation. A new generation makes
		// them report again.
		previous, next.Generation = t.Generation, max(t.Generation, next.Generation)+1
		for _, known := range t.Trusted() {
			next = withExposed(next, known.Exposed, func(a enroll.Authority) bool { return keyring.Pin(a.Client) == keyring.Pin(known.Client) })
		}
	}
	if err := i.replaceTrust(ctx, self, previous, next); err != nil {
		return err
	}
	if t != nil && keyring.Replaces(&next, t) {
		i.log.Warn("replaced the cluster's CAs as 'muster pki reset' requested; all agents, links and clients must enroll again with new tokens")
	}
	i.log.Info("replicated the CA certificates of this member's keyring", "generation", next.Generation, "previous-generation", previous)
	return nil
}

// publishExport marks t as exported if the member imported its keys from an export. The snapshot
// that the member was restored from may be older than that export.
func (i *Issuer) publishExport(ctx context.Context, stored, t *enroll.Trust) error {
	if t.Exported != 0 || stored.Exported == 0 || keyring.Pin(stored.Current.Client) != keyring.Pin(t.Current.Client) {
		return nil
	}
	next := *t
	next.Exported = stored.Exported
	return i.replaceTrust(ctx, self, t.Generation, next)
}

// followTrust stores the replicated trust with its keys, which it fetches if necessary. The caller
// must have passed a read barrier.
func (i *Issuer) followTrust(ctx context.Context) error {
	v := i.node.View()
	t := v.Auth.Trust()
	if holds(i.ring.Load(), t) {
		return nil
	}
	err := i.store(*t, nil)
	if !errors.Is(err, keyring.ErrMissingKey) {
		return err
	}
	if !i.cfg.PeersAuthenticated && len(v.Members) > 1 {
		return fmt.Errorf("%w, and cannot fetch them: %s", ErrKeysMissing, peerRemedy)
	}
	fetched, silent := i.fetchKeys(ctx, v)
	switch err = i.store(*t, fetched); {
	case !errors.Is(err, keyring.ErrMissingKey):
		return err
	case len(silent) > 0:
		return fmt.Errorf("%w, and cannot ask %s for them: start those members, or remove them if they are lost", ErrKeysMissing, strings.Join(silent, ", "))
	case t.Phase != enroll.Trusting || !hasKeysOf(t.Current, slices.Concat(i.heldKeys(), fetched)):
		return fmt.Errorf("%w, and so do all others: %s", ErrKeysMissing, importRemedy)
	case !i.isLeader():
		return errConflict // the leader is about to start the rotation again
	}
	i.log.Warn("no member has the keys of the new CAs, starting the rotation again")
	if err := i.startRotation(ctx, self, t); err != nil {
		return err
	}
	return i.store(*i.node.View().Auth.Trust(), fetched)
}

// hasKeysOf reports whether keys include both keys of a.
func hasKeysOf(a enroll.Authority, keys [][]byte) bool {
	return keyring.Verify(enroll.Keyring{Trust: keyring.FirstTrust(a), Keys: keys}) == nil
}

// store replaces the keyring with one for t. It uses the keys that the member holds, and fetched.
func (i *Issuer) store(t enroll.Trust, fetched [][]byte) error {
	i.files.Lock()
	defer i.files.Unlock()
	old := i.ring.Load()
	ring, err := keyring.Install(i.cfg.Dir, enroll.Keyring{Trust: t, Keys: slices.Concat(i.heldKeys(), fetched)})
	if err != nil {
		return err
	}
	i.mu.Lock()
	i.ring.Store(ring)
	i.mu.spare = slices.DeleteFunc(i.mu.spare, func(s spareKeys) bool { return s.generation <= t.Generation })
	close(i.mu.replaced)
	i.mu.replaced = make(chan struct{})
	i.mu.Unlock()
	if old == nil || old.Trust().Generation != t.Generation {
		i.log.Info("stored the cluster's CAs", "generation", t.Generation, "phase", phaseName(t.Phase))
	}
	return nil
}

func phaseName(p enroll.Phase) string {
	if p == enroll.Steady {
		return "steady"
	}
	return string(p)
}

// spareKeys are keys that this member has proposed for a generation that it has not stored yet.
type spareKeys struct {
	generation uint64
	keys       [][]byte
}

// maxSpare bounds the keys that are kept from proposals with an unknown outcome.
const maxSpare = 16

func (i *Issuer) addSpare(generation uint64, keys [][]byte) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.mu.spare = append(i.mu.spare[max(0, len(i.mu.spare)+1-maxSpare):], spareKeys{generation, keys})
}

// heldKeys returns the keys in the keyring and the spare keys.
func (i *Issuer) heldKeys() (keys [][]byte) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if ring := i.ring.Load(); ring != nil {
		keys = append(keys, ring.Export().Keys...)
	}
	for _, s := range i.mu.spare {
		keys = append(keys, s.keys...)
	}
	return keys
}

// followTimeout is how long a request waits for the keyring to reach the replicated generation.
const followTimeout = time.Second

// awaitKeyring returns the keyring, after giving Run a moment to bring it up to the generation in
// v. It returns nil if the member has no keys.
func (i *Issuer) awaitKeyring(ctx context.Context, v *machine.View) *keyring.Keyring {
	ctx, cancel := context.WithTimeout(ctx, followTimeout)
	defer cancel()
	for {
		i.mu.Lock()
		ring, replaced, stuck := i.ring.Load(), i.mu.replaced, i.mu.problems[following] != nil
		i.mu.Unlock()
		if stuck || ring != nil && ring.Trust().Generation >= generation(v) {
			return ring
		}
		i.poke()
		select {
		case <-replaced:
		case <-ctx.Done():
			return ring
		}
	}
}

// completeKeyring returns the keyring if it has the keys of all CAs that v trusts.
func (i *Issuer) completeKeyring(ctx context.Context, v *machine.View) (*keyring.Keyring, error) {
	if ring := i.awaitKeyring(ctx, v); isRelated(ring, v) && ring.Trust().Generation >= generation(v) {
		return ring, nil
	}
	if err := i.Problem(); err != nil {
		return nil, refuse(enroll.Unavailable, "member %s: %v", i.cfg.Name, err)
	}
	return nil, refuse(enroll.Unavailable, "member %s has not stored the CA keys yet: try again", i.cfg.Name)
}
