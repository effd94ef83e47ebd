package discovery

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/sdk"
)

// The words of Note.Did.
const (
	DidDeregister = "deregister"
	DidResume     = "resume"
)

// Note tells who has removed something by hand, an instance or what was decided about one, and why: what is gone can't say so
// itself. There is one for each instance and each node, the last, for KeepNote. What goes without a note was removed by its owner.
type Note struct {
	// Did is what was done: DidDeregister or DidResume.
	Did string `json:"did"`
	// By says who did it, Reason why, AtUnixMS when, in milliseconds since 1970.
	By       string `json:"by,omitempty"`
	Reason   string `json:"reason,omitempty"`
	AtUnixMS int64  `json:"at_unix_ms"`
}

// KeepNote is for how long a note is kept.
const KeepNote = 30 * 24 * time.Hour

func (n *Note) validate() error {
	var p problems
	p.text("by", n.By, MaxText)
	p.text("reason", n.Reason, MaxText)
	return p.err()
}

func (n *Note) encode() []byte {
	e := encoder{b: make([]byte, 0, 128)}
	e.open()
	e.text("did", n.Did)
	e.text("by", n.By)
	e.text("reason", n.Reason)
	e.int("at_unix_ms", n.AtUnixMS)
	e.shut("")
	return e.b
}

func decodeNote(key string, data []byte) (n Note, err error) {
	s, err := document(data)
	if err == nil {
		err = object(s, func(key, val string) (err error) {
			switch key {
			case "did":
				n.Did, err = text(val)
			case "by":
				n.By, err = text(val)
			case "reason":
				n.Reason, err = text(val)
			case "at_unix_ms", "atUnixMs":
				n.AtUnixMS, err = i64(val)
			}
			return err
		})
	}
	if err != nil {
		err = fmt.Errorf("note %s: %w", key, err)
	}
	return n, err
}

// remove deletes keys, the first of which has to be there, and notes by whom and why. It returns the revision, 0 if the first key
// wasn't there, and what that held.
func remove(ctx context.Context, op Operator, noteKey string, n Note, keys ...string) (int64, sdk.KV, error) {
	if err := n.validate(); err != nil {
		return 0, sdk.KV{}, err
	}
	n.AtUnixMS = time.Now().UnixMilli()
	t := sdk.Txn{If: []sdk.Cmp{sdk.CmpVersion(keys[0], ">", 0)}, Then: []sdk.Op{sdk.OpGet(keys[0])}}
	for _, key := range keys {
		t.Then = append(t.Then, sdk.OpDelete(key))
	}
	res, err := putLeased(ctx, op, noteKey, func(time.Time) []byte { return n.encode() }, KeepNote, t)
	if errors.Is(err, sdk.ErrNoSpace) { // deletes always pass: go without the note
		if res, err = op.Txn(ctx, t); err == nil && !res.Succeeded {
			err = errUnmet
		}
	}
	if errors.Is(err, errUnmet) {
		return 0, sdk.KV{}, nil
	}
	if err != nil {
		return 0, sdk.KV{}, err
	}
	old, _ := res.Results[0].Get.First()
	return res.Header.Revision, old, nil
}

// Remove deregisters an instance by hand, whoever has registered it, and returns the revision at which it went. Who lives registers
// it again.
func Remove(ctx context.Context, op Operator, ref Ref, by, reason string) (int64, error) {
	rev, _, err := remove(ctx, op, ref.NoteKey(), Note{Did: DidDeregister, By: by, Reason: reason}, ref.InstanceKey(), ref.HealthKey())
	if err == nil && rev == 0 {
		err = fmt.Errorf("%w: %s", ErrNotRegistered, ref)
	}
	return rev, err
}

// Notes reads the notes about a service's instances, by their ids. One that can't be decoded has a Reason alone, which says so.
func (r *Registry) Notes(ctx context.Context, ns, svc string) (map[string]Note, error) {
	notes := map[string]Note{}
	var rev int64
	prefix := instancesPrefix(notePrefix, ns, svc)
	err := r.pages(ctx, prefix, &rev, func(kv sdk.KV) {
		n, err := decodeNote(kv.Key, kv.Value)
		if err != nil {
			n = Note{Reason: err.Error()}
		}
		notes[kv.Key[len(prefix):]] = n
	})
	return notes, err
}
