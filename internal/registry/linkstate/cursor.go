package linkstate

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/sdk"
)

const (
	// Heartbeat is how often a replicator confirms that its replica is current.
	Heartbeat = 15 * time.Second
	// StaleAfter is how long a replica counts as current after the last confirmation.
	StaleAfter = 3 * Heartbeat
	// HoldDeletes is how long a registry replica keeps the records that the source cluster lost
	// when it was restored or replaced. The delay gives registrars time to register the records
	// again.
	HoldDeletes = 10 * time.Minute

	version = 1
)

// A Cursor records the progress of replication. The replicator writes it in each transaction that
// changes the replica.
type Cursor struct {
	Version int `json:"v"`
	// From and To are the source and destination prefixes when plain keys are replicated. They are
	// empty for the registry. Leased is set if keys with leases are replicated.
	From   string `json:"from,omitempty"`
	To     string `json:"to,omitempty"`
	Leased bool   `json:"leased,omitempty"`
	// Source is the cluster that is replicated. The replica has every change up to Source.Revision.
	Source Identity `json:"source,omitzero"`
	// Witness is the last change under the replicated prefix as of Source.Revision. It is used to
	// detect that the source was replaced.
	Witness Witness `json:"witness,omitzero"`
	// Relist is set if all keys must be reloaded from the source before it is watched again.
	Relist bool `json:"relist,omitempty"`
	// Count is the number of service instances in the replica. If the replica holds plain keys
	// instead of a registry, it is the number of keys.
	Count int `json:"count"`
	// Heard is when the replica was last known to be current. It is zero until the first full copy
	// from the source is complete.
	Heard time.Time `json:"heard,omitzero"`
	// Replaced is the time at which the replicator detected that the source cluster was restored or
	// bootstrapped again. Deletes are delayed while it is set.
	Replaced time.Time `json:"replaced,omitzero"`
	// Error explains why the replicator makes no progress.
	Error string `json:"error,omitempty"`

	// Cursors that early releases stored lack the fields below.

	// Sum is a checksum of the replica's contents, as the replicator last knew them. It is
	// too short to reveal any stored value.
	Sum *uint16 `json:"sum,omitempty"`
	// Skipped counts the keys that this cluster rejected. SkipReasons explains the first few.
	Skipped     int      `json:"skipped,omitempty"`
	SkipReasons []string `json:"skip_reasons,omitempty"`
	// Outdated counts the replicated records that are known to differ from the source. There are
	// three causes:
	//
	//   - The key is held.
	//   - The record's deletion is being delayed.
	//   - Writing the new value failed, and removing the old value failed too.
	Outdated int `json:"outdated,omitempty"`
	// Endpoints holds the addresses at which the replicator last reached the source cluster. The
	// replicator uses them to decide whether another cluster may replace that source.
	Endpoints binding.Endpoints `json:"endpoints,omitzero"`
	// Warnings lists faults that do not affect replication yet.
	Warnings []string `json:"warnings,omitempty"`
	// Addresses is set if the replica of a registry includes the addresses of hosts. A replicator
	// that does not copy them drops this field when it rewrites the cursor.
	Addresses bool `json:"addresses,omitempty"`
	// Expires is when the first of the active replicator's certificates and CAs expires, in Unix
	// seconds. It is zero if the replicator has none.
	Expires int64 `json:"expires,omitempty"`
	// Written is a local revision after which the link has not written to a replica of plain keys.
	// Zero stands for the revision of the cursor itself.
	Written int64 `json:"written,omitempty"`
	// Overwritten names the local changes that the link has recently overwritten.
	Overwritten Overwritten `json:"overwritten,omitzero"`
	// Held describes the plain keys that do not follow the source.
	Held Held `json:"held,omitzero"`
	// Accepting is set if the active replicator was started with --accept-source.
	Accepting bool `json:"accepting,omitempty"`
}

// A Witness describes one past change in the source cluster. If that change is missing from the
// source, the source was restored or replaced, even if its IDs are unchanged.
type Witness struct {
	// Key is the changed key. It is left empty if the key is too long, because the cursor is stored
	// with every write.
	Key      []byte `json:"key"`
	Revision int64  `json:"revision"`
	Deleted  bool   `json:"deleted,omitempty"`
	// Sum is a checksum of the key's value. The checksum is too short to reveal the value.
	Sum uint16 `json:"sum"`
}

// Encode returns the cursor in the form in which it is stored.
func (c Cursor) Encode() []byte {
	c.Version = version
	b, _ := json.Marshal(c) // plain values always marshal
	return b
}

// ErrVersion means that a cursor was written by a later release.
var ErrVersion = errors.New("unknown format")

// DecodeCursor parses a stored cursor. If it fails, only the Error field of the returned cursor is
// set.
func DecodeCursor(value []byte) (Cursor, error) {
	var c Cursor
	err := json.Unmarshal(value, &c)
	switch {
	case c.Version > version:
		err = fmt.Errorf("%w: the cursor has format version %d, but this release supports only version %d", ErrVersion, c.Version, version)
	case err == nil && c.Version != version:
		err = fmt.Errorf("the cursor has format version %d, but this release supports only version %d", c.Version, version)
	}
	if err != nil {
		err = fmt.Errorf("cannot read the link's replication cursor: %w", err)
		return Cursor{Error: err.Error()}, err
	}
	return c, nil
}

// A Copy describes one replica of another data centre's registry or keys.
type Copy struct {
	DC string
	Cursor
}

// Copies reads the cursors of all replicas. The result is sorted by data centre. Within a data
// centre, the replica of the registry comes before the replicas of key prefixes.
func Copies(ctx context.Context, c *sdk.Client, opts ...sdk.Option) ([]Copy, error) {
	copies, _, err := KeyCopies(ctx, c, opts...)
	if err != nil {
		return nil, err
	}
	return addRegistryCopies(ctx, c, copies, opts...)
}

// ReadableCopies is like Copies, but omits the replicas of key prefixes if the caller may not read
// their cursors, which name applications' keys. It reports whether the result is complete.
func ReadableCopies(ctx context.Context, c *sdk.Client, opts ...sdk.Option) (_ []Copy, complete bool, _ error) {
	copies, _, err := KeyCopies(ctx, c, opts...)
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		return nil, false, err
	}
	complete = err == nil
	copies, err = addRegistryCopies(ctx, c, copies, opts...)
	return copies, complete, err
}

func addRegistryCopies(ctx context.Context, c *sdk.Client, copies []Copy, opts ...sdk.Option) ([]Copy, error) {
	// The cursor is the first key under each data centre's prefix, so read one key per data centre.
	for from := Prefix; ; {
		r, err := c.Get(ctx, from, append([]sdk.Option{sdk.WithRange(sdk.PrefixEnd(Prefix)), sdk.WithLimit(1)}, opts...)...)
		if err != nil {
			return nil, err
		}
		kv, found := r.First()
		if !found {
			break
		}
		var replica Copy
		if replica, from, found = RegistryCopy(kv.Key, kv.Value); found {
			copies = append(copies, replica)
		}
	}
	slices.SortFunc(copies, func(a, b Copy) int { return cmp.Or(strings.Compare(a.DC, b.DC), strings.Compare(a.To, b.To)) })
	return copies, nil
}

// KeyCopies reads the cursors of all replicated key prefixes, and returns the revision at which it
// read them.
func KeyCopies(ctx context.Context, c *sdk.Client, opts ...sdk.Option) ([]Copy, int64, error) {
	r, err := c.Get(ctx, StatePrefix, append([]sdk.Option{sdk.WithPrefix()}, opts...)...)
	var copies []Copy
	for _, kv := range r.KVs {
		if replica, ok := KeyCopy(kv.Key, kv.Value); ok {
			copies = append(copies, replica)
		}
	}
	return copies, r.Header.Revision, err
}

// RegistryCopy is one step of a scan of Prefix for the replicas of registries. It reports whether
// the key is the first of a replica, and returns the key from which the scan continues.
func RegistryCopy(key string, value []byte) (c Copy, next string, ok bool) {
	dc, _, ok := Split(key)
	if !ok || key < CursorKey(dc) {
		return Copy{}, key + "\x00", false
	}
	cursor, _ := DecodeCursor(value) // on error, cursor.Error is set
	cursor.To = ""
	return Copy{dc, cursor}, sdk.PrefixEnd(Root(dc)), true
}

// KeyCopy reports whether a key under StatePrefix is the cursor of a replicated key prefix, and
// returns that replica.
func KeyCopy(key string, value []byte) (Copy, bool) {
	path := strings.Split(strings.TrimPrefix(key, StatePrefix), "/")
	if len(path) != 4 || path[1] != "keys" || path[3] != "cursor" {
		return Copy{}, false
	}
	to, err := url.PathUnescape(path[2])
	if err != nil || to == "" || key != KeysState(path[0], to)+"cursor" {
		return Copy{}, false
	}
	cursor, _ := DecodeCursor(value) // on error, cursor.Error is set
	cursor.To = to
	return Copy{path[0], cursor}, true
}
