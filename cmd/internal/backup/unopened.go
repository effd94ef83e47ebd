package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/sdk"
)

// sign sets the fields of a record that come from the runner's configuration.
func (r *runner) sign(record *backupstatus.Record) {
	record.Destination, record.Endpoint, record.Host = r.cfg.Store.String(), blob.Endpoint(r.cfg.Store), r.cfg.Host
	record.LateAfter, record.VerifyWithin = r.cfg.LateAfter, r.cfg.VerifyWithin
}

// place identifies the destination of a record among all hosts. On another host, the same path may
// be another directory, and the same loopback address another server.
func place(r backupstatus.Record) string {
	local := !strings.Contains(r.Destination, "://")
	if u, err := url.Parse(r.Endpoint); err == nil {
		local = local || u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	}
	if local {
		return r.Host + " " + r.Location()
	}
	return r.Location()
}

func (r *runner) place() string {
	var own backupstatus.Record
	r.sign(&own)
	return place(own)
}

// provisionalID returns the ID of the record for a destination whose archive was never opened.
func (r *runner) provisionalID() string {
	sum := sha256.Sum256([]byte(r.place()))
	return "unopened-" + hex.EncodeToString(sum[:6])
}

// A herald tells the cluster that the runner cannot open its archive, whose ID is then unknown.
type herald struct {
	*runner
	session   *sdk.Session // its lease shows that the runner is alive
	notBefore time.Time
}

// report writes the failure to the destination's record, unless a live runner maintains that.
func (h *herald) report(ctx context.Context) {
	now := time.Now()
	since, reason := h.lateness(now, standing{archived: now})
	if since.IsZero() || now.Before(h.notBefore) {
		return
	}
	err := h.write(ctx, since, reason)
	h.note(ctx, opRecord, err)
	if err != nil {
		h.notBefore = now.Add(reviewInterval)
	}
}

func (h *herald) write(ctx context.Context, since time.Time, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*silenceLimit)
	defer cancel()
	records, err := h.client.Get(ctx, backupstatus.RecordPrefix, sdk.WithPrefix())
	if err != nil {
		return err
	}
	target := sdk.KV{Key: backupstatus.Key(h.provisionalID())}
	var record backupstatus.Record
	for _, kv := range records.KVs {
		old, err := backupstatus.Decode(kv.Value)
		if err != nil || place(old) != h.place() {
			continue
		}
		if _, err = h.client.TimeToLive(ctx, old.Lease, false); !errors.Is(err, sdk.ErrLeaseNotFound) {
			return err
		}
		target, record = kv, old
	}
	if h.session == nil || h.session.Err() != nil {
		if h.session, err = sdk.NewSession(ctx, h.client); err != nil {
			return err
		}
	}
	h.sign(&record)
	record.Lease, record.Reason = h.session.Lease(), reason
	if record.FailingSince.IsZero() {
		record.FailingSince = since
	}
	_, err = h.client.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(target.Key, "=", target.ModRevision)},
		Then: []sdk.Op{sdk.OpPut(target.Key, backupstatus.Encode(record))},
	})
	return err
}

// retire lets the lease expire, which leaves the keeper time to write the record.
func (h *herald) retire() {
	if h.session != nil {
		h.session.Orphan()
		h.session = nil
	}
}
