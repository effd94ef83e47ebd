package ctl

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/termescape"
)

// An editor that exits within detachTime has probably left the file to a window of its own.
const detachTime = time.Second

func editCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "edit KEY",
		Short: "Change a key's value in an editor",
		Long: `Open a key's value in the editor that VISUAL or EDITOR names, and store the result unless the key
has changed meanwhile. The key keeps its lease and its Consul flags. A missing key is created.

Nothing is stored if the value is unchanged or the editor fails. If a changed value is not stored,
edit keeps its file, which only you can read, and prints the path.

Most editors end a file with a newline. If the value had none, edit removes one; to add a newline,
end the file with an empty line.`,
		Example: `  muster ctl edit /app/config.yaml
  EDITOR='code --wait' muster ctl edit /app/config.yaml`,
		RunE: g.runPrinting(putResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return badArgs("edit needs one argument, a key")
			}
			editor, err := findEditor(v.in)
			if err != nil {
				return err
			}
			key := []byte(args[0])
			resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Range, &pb.RangeRequest{Key: key})
			if err != nil {
				return err
			}

			e := edit{v: v, old: &mvccpb.KeyValue{Key: key}}
			if len(resp.GetKvs()) > 0 {
				e.old = resp.GetKvs()[0]
			}
			if err := e.prepare(ctx); err != nil {
				return err
			}
			return e.run(ctx, editor)
		}),
	}
}

// An edit is one run of the command.
type edit struct {
	v    *invocation
	old  *mvccpb.KeyValue // its ModRevision is 0 if the key is missing
	also []*pb.RequestOp  // what must be written with the value
	file string
	keep bool // the file may hold work that is not stored
}

// prepare fails before the user has done any work if the key cannot be written.
func (e *edit) prepare(ctx context.Context) error {
	c, err := e.v.keysync(ctx)
	if err != nil {
		return err
	}
	if e.also, err = c.PrepareRewrite(ctx, e.old); err != nil {
		return err
	}

	if e.old.GetModRevision() == 0 {
		e.v.notef("The key %q does not exist yet; saving a value creates it.\n", e.old.GetKey())
	}
	return nil
}

func (e *edit) run(ctx context.Context, editor string) error {
	// The directory also keeps the editor's swap and backup files private.
	dir, err := os.MkdirTemp("", "muster-edit-")
	if err != nil {
		return wrapFailure(exitError, "cannot create a file to edit: %s; set TMPDIR to a writable directory", err)
	}
	e.file = filepath.Join(dir, editFileName(string(e.old.GetKey())))

	err = e.editAndStore(ctx, editor)
	if e.keep {
		err = report(e.v.cmd, e.v.g, err) //nolint:contextcheck // its advice uses the context of the command
		e.v.notef("Your version is kept in %s\n", termescape.ShellWord(e.file))
	} else if err := os.RemoveAll(dir); err != nil {
		e.v.notef("Warning: a copy of the value remains: %v\n", err)
	}
	return err
}

var unsafeInFileName = lazyregexp.New(`[^A-Za-z0-9._-]+`)

// editFileName returns a file name that ends like the key, so that an editor recognizes the format.
func editFileName(key string) string {
	const maxLength = 64
	name := unsafeInFileName.ReplaceAllString(path.Base(key), "_")
	return "key-" + strings.TrimRight(name[max(0, len(name)-maxLength):], ".")
}

func (e *edit) editAndStore(ctx context.Context, editor string) error {
	old := e.old.GetValue()
	if err := os.WriteFile(e.file, old, 0o600); err != nil {
		return err
	}

	started := time.Now()
	failed := e.v.runEditor(ctx, editor, e.file)
	saved, err := os.ReadFile(e.file)
	if err != nil {
		e.keep = !os.IsNotExist(err)
		return wrapFailure(exitError, "nothing was stored: %s", err)
	}
	value := trimAddedNewline(old, saved)
	e.keep = !bytes.Equal(value, old)
	if e.keep && len(value) < len(saved) {
		_ = os.Truncate(e.file, int64(len(value))) // for a later put; the file is still usable if this fails
	}

	switch {
	case failed != nil:
		return failed
	case !e.keep:
		e.v.notef("The value is unchanged, so nothing was stored.\n")
		if time.Since(started) < detachTime && e.v.results.interactive {
			e.v.notef("If the editor opens a window, make it wait, as in EDITOR='code --wait'.\n")
		}
		return nil
	}
	return e.v.finishWrite(ctx, func(ctx, _ context.Context) error { return e.store(ctx, value) })
}

// trimAddedNewline removes the line ending that an editor adds to a value that had none.
func trimAddedNewline(old, saved []byte) []byte {
	value, ok := bytes.CutSuffix(saved, []byte("\n"))
	switch {
	case !ok || bytes.HasSuffix(old, []byte("\n")):
		return saved
	case bytes.HasSuffix(old, []byte("\r")):
		return value
	}
	return bytes.TrimSuffix(value, []byte("\r"))
}

// store writes the value if the key is still as it was read.
func (e *edit) store(ctx context.Context, value []byte) error {
	key := e.old.GetKey()
	put := &pb.PutRequest{Key: key, Value: value, IgnoreLease: e.old.GetLease() != 0}
	resp, err := invoke(ctx, e.v, pb.NewKVClient, pb.KVClient.Txn, &pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key: key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: e.old.GetModRevision()},
		}},
		Success: append([]*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}, e.also...),
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}},
	})
	if err != nil {
		return err
	}

	if !resp.GetSucceeded() {
		var current []*mvccpb.KeyValue
		for _, op := range resp.GetResponses() {
			current = op.GetResponseRange().GetKvs()
		}
		if len(current) == 0 || !bytes.Equal(current[0].GetValue(), value) {
			return e.conflict(len(current) > 0)
		}
	}
	e.keep = false
	return e.v.print(putResult{&pb.PutResponse{Header: resp.GetHeader()}})
}

// conflict returns the error for a key that has changed since it was read.
func (e *edit) conflict(exists bool) error {
	key, file := termescape.ShellArgs(string(e.old.GetKey())), termescape.ShellWord(e.file)
	what := "was changed"
	hint := "compare the versions with " + termescape.Command("muster ctl get --raw %s | diff - %s", key, file) +
		", and edit the key again"
	switch {
	case !exists && e.old.GetLease() != 0:
		what, hint = "was deleted or its lease ended", "the client that held the lease must write the key again"
	case !exists:
		what, hint = "was deleted", "create it again with "+termescape.Command("muster ctl put %s < %s", key, file)
	case e.old.GetModRevision() == 0:
		what = "was created"
	}
	return &failure{
		code: exitError, hint: hint,
		text: fmt.Sprintf("the key %q %s while you were editing, so nothing was stored", e.old.GetKey(), what),
	}
}
