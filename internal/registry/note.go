package registry

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// The values of Note.Did.
const (
	DidDeregister = "deregister"
	DidResume     = "resume"
)

// A Note records who manually removed an instance or an override, and why. For each instance and
// each node, the latest note is kept for the duration KeepNote. If an instance disappears without a
// note, its owner removed it. A note has its own key, because compaction would discard a final
// version of the removed record.
type Note struct {
	// Did is the action, DidDeregister or DidResume.
	Did string `json:"did"`
	// By, Reason and AtUnixMS are the author, the reason and the time in Unix milliseconds.
	By       string `json:"by,omitempty"`
	Reason   string `json:"reason,omitempty"`
	AtUnixMS int64  `json:"at_unix_ms"`
}

// KeepNote is how long a note is kept.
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
	e.close("")
	return e.b
}

type storedNote struct {
	Did      string         `json:"did"`
	By       string         `json:"by"`
	Reason   string         `json:"reason"`
	AtUnixMS int64          `json:"at_unix_ms" alias:"atUnixMs"`
	Unknown  jsontext.Value `json:",embed"`
}

func decodeNote(key string, data []byte) (Note, error) {
	var s storedNote
	if err := decodeRecord(data, &s, &s.Unknown); err != nil {
		return Note{}, fmt.Errorf("note %s: %w", key, err)
	}
	return Note{Did: s.Did, By: s.By, Reason: s.Reason, AtUnixMS: s.AtUnixMS}, nil
}

// deleteWithNote deletes the given keys and stores the note n, but only if the first of the keys
// exists. It returns the revision of the change and the first key's old value. If that key did not
// exist, the revision is 0.
func deleteWithNote(ctx context.Context, op Operator, noteKey string, n Note, keys ...string) (int64, sdk.KV, error) {
	return deleteWithNoteIf(ctx, op, nil, noteKey, n, keys...)
}

// deleteWithNoteIf is like deleteWithNote. The revision is also 0 if one of the conditions fails.
func deleteWithNoteIf(
	ctx context.Context, op Operator, conditions []sdk.Cmp, noteKey string, n Note, keys ...string,
) (int64, sdk.KV, error) {
	if err := n.validate(); err != nil {
		return 0, sdk.KV{}, err
	}
	n.AtUnixMS = time.Now().UnixMilli()
	t := sdk.Txn{If: append(conditions, sdk.CmpVersion(keys[0], ">", 0)), Then: []sdk.Op{sdk.OpGet(keys[0])}}
	for _, key := range keys {
		t.Then = append(t.Then, sdk.OpDelete(key))
	}
	res, err := putLeased(ctx, op, noteKey, func(time.Time) []byte { return n.encode() }, KeepNote, t)
	// A full store still accepts deletes, so retry without the note.
	if errors.Is(err, sdk.ErrNoSpace) {
		if res, err = op.Txn(ctx, t); err == nil && !res.Succeeded {
			err = errConditionFailed
		}
	}
	if errors.Is(err, errConditionFailed) {
		return 0, sdk.KV{}, nil
	}
	if err != nil {
		return 0, sdk.KV{}, err
	}
	old, _ := res.Results[0].Get.First()
	return res.Header.Revision, old, nil
}

// Remove deregisters an instance regardless of its owner, stores a [Note], and returns the revision
// of the removal. A registrar that is still running registers the instance again.
func Remove(ctx context.Context, op Operator, ref Ref, by, reason string) (int64, error) {
	rev, _, err := deleteWithNote(ctx, op, ref.NoteKey(), Note{Did: DidDeregister, By: by, Reason: reason}, ref.InstanceKey(), ref.HealthKey())
	if err == nil && rev == 0 && isKept(ctx, op, ref) {
		note := Note{Did: DidDeregister, By: by, Reason: reason}
		rev, _, err = deleteWithNote(ctx, op, ref.NoteKey(), note, ref.keptKey())
	}
	if err == nil && rev == 0 {
		err = fmt.Errorf("%w: %s", ErrNotRegistered, ref)
	}
	return rev, err
}

// Notes returns the notes for a service's instances, keyed by instance ID. A note that cannot be
// decoded has the decoding error as its Reason and no other fields.
func (r *Registry) Notes(ctx context.Context, ns, svc string) (map[string]Note, error) {
	notes := map[string]Note{}
	var rev int64
	prefix := instancesPrefix(keyspace.Notes, ns, svc)
	err := r.readPages(ctx, prefix, &rev, func(kv sdk.KV) {
		n, err := decodeNote(kv.Key, kv.Value)
		if err != nil {
			n = Note{Reason: err.Error()}
		}
		notes[kv.Key[len(prefix):]] = n
	})
	return notes, err
}
