package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

const (
	hostPartName = "host"
	// clonePrefix begins the problem of two agents with one node name. Agents recognize it in each
	// other's records, so it must not change.
	clonePrefix = "two agents use the node name"
	// hostNameRemedy and podNameRemedy end that problem.
	hostNameRemedy = "set a unique --node-name on each host"
	podNameRemedy  = "if pods in different namespaces have the same name, set --node-name=$(POD_NAME)-$(POD_NAMESPACE) or --host-record=false"

	retryDeniedAfter = 10 * time.Minute
	retryFullAfter   = time.Minute

	// Changes of services, and changes of problems, may each cause changeBurst writes at once and
	// then one write per changeInterval.
	changeBurst    = 8
	changeInterval = time.Minute
)

// A hostWriter writes a host's records when they differ from what it wrote or read last. It reads
// them again after each renewal of the lease, unless the renewal shows that they are unchanged. Only
// its status method is safe for concurrent use.
type hostWriter struct {
	client *sdk.Client
	log    *slog.Logger
	node   string
	ttl    time.Duration

	cloneRemedy string
	facts       nodeFacts // what the next call of sync stores with the address

	// After a refusal, no calls are made before retryAt, unless the lease or the address differs
	// from those in tried.
	retryAt time.Time
	tried   hostrecord.Lease

	renewals int    // the value of Lease.Renewals at the last complete read; 0 forces a read
	history  string // the cluster's history ID at the last read

	stored    hostrecord.Host // zero if the key is missing or unreadable
	storedRev int64
	ownLease  int64  // the lease in this process's last write; 0 before the first
	addrKey   []byte // the value of the address key; nil if the key is missing
	addrRev   int64
	ownAddr   string // the address in this process's last write of the address key
	// rival is the record of another running agent with this node name, or nil.
	rival *hostrecord.Host
	// original is the lease of the agent at another address whose record this process first found, or 0.
	original int64

	services, problems *rate.Limiter
	renameDone         bool
	renameUntil        time.Time

	note, clone atomic.Pointer[string]
	hasRival    atomic.Bool // whether rival is set
}

func newHostWriter(client *sdk.Client, log *slog.Logger, node string, ttl time.Duration) *hostWriter {
	w := &hostWriter{client: client, log: log, node: node, ttl: ttl, cloneRemedy: hostNameRemedy}
	w.services = rate.NewLimiter(rate.Every(changeInterval), changeBurst)
	w.problems = rate.NewLimiter(rate.Every(changeInterval), changeBurst)
	w.note.Store(new("not recorded yet"))
	return w
}

// status reports a refused write in the summary and not as a problem. The agent works without its
// record, and a role that an earlier release stored may not cover it.
func (w *hostWriter) status() partStatus {
	s := partStatus{Name: hostPartName, Summary: *w.note.Load()}
	if problem := w.clone.Load(); problem != nil {
		s.addProblemFrom(causeOther, false, "%s", *problem) // the writer records it itself
	}
	return s
}

// sync does the reads and writes that are due. A refusal of one key does not affect the other.
func (w *hostWriter) sync(ctx context.Context, want hostrecord.Host, lease hostrecord.Lease, draining bool, now time.Time) {
	if now.Before(w.retryAt) && want.Addr == w.tried.Addr && lease.ID == w.tried.ID && w.client.History() == w.history {
		return
	}
	w.tried = lease
	renewed, restored := lease.Renewals != w.renewals, w.client.History() != w.history
	reread := restored || renewed && !w.isConfirmed(want.Addr, lease.Revisions)
	err := w.syncRecord(ctx, want, reread, draining, now)
	if (err == nil || isRefusal(err)) && !w.isClone(ctx, lease) {
		err = errors.Join(err, w.syncAddress(ctx, want.Addr, reread, err == nil))
	}
	if err == nil && (renewed || restored) {
		err = w.retireFormerName(ctx, lease, now)
	}
	note := "recorded"
	w.renewals, w.retryAt = 0, time.Time{}
	switch {
	case err == nil:
		w.renewals = lease.Renewals
		if w.stored.Process != want.Process {
			note = "recorded by another agent"
		}
	case errors.Is(err, sdk.ErrPermissionDenied):
		const grant = "'muster ctl role grant-permission ROLE readwrite %s'"
		note = fmt.Sprintf("not recorded: permission denied: run "+grant+" and "+grant+", then 'muster agent reload'",
			hostrecord.HostKey(w.node), hostrecord.AddressKey(w.node))
		w.retryAt = now.Add(retryDeniedAfter)
	case errors.Is(err, sdk.ErrQuotaExceeded):
		note, w.retryAt = "not recorded: the quota on a prefix is used up: see 'muster ctl quota list'", now.Add(retryFullAfter)
	case errors.Is(err, sdk.ErrNoSpace):
		note, w.retryAt = "not recorded: the store is full: see 'muster ctl doctor'", now.Add(retryFullAfter)
	default:
		w.log.Debug("cannot update the host record; retrying", "error", err)
		return
	}
	if old := w.note.Swap(&note); err != nil && *old != note {
		w.log.Warn("cannot write the host record; services are not affected", "reason", note)
	}
}

// isClone reports whether this machine is a copy of a host that is still in contact with the cluster.
// That host then keeps the node's address.
func (w *hostWriter) isClone(ctx context.Context, lease hostrecord.Lease) bool {
	if !lease.Copied || w.original == 0 {
		return false
	}
	info, err := w.client.TimeToLive(ctx, w.original, false)
	if errors.Is(err, sdk.ErrLeaseNotFound) || (err == nil && hostrecord.MissedRenewal(info.Remaining, info.Granted)) {
		w.original = 0
	}
	return w.original != 0
}

// isConfirmed reports whether the keys still have the revisions that the writer knows. A rival's
// lease must be checked even then.
func (w *hostWriter) isConfirmed(addr string, revs hostrecord.Revisions) bool {
	return revs.Known && w.renewals != 0 && w.rival == nil && revs.Record == w.storedRev && (addr == "" || revs.Address == w.addrRev)
}

func isRefusal(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, sdk.ErrQuotaExceeded)
}

var errRecordChanged = errors.New("the host record was changed concurrently")

func (w *hostWriter) syncRecord(ctx context.Context, want hostrecord.Host, reread, draining bool, now time.Time) error {
	if reread {
		if err := w.readRecord(ctx, want); err != nil {
			return err
		}
	}
	w.hasRival.Store(w.rival != nil)
	if w.rival == nil || draining {
		w.clone.Store(nil)
	} else {
		rivalAddr := clip.After(publicText(w.rival.Addr), maxProblemText)
		text := fmt.Sprintf("%s %q, at %s and at %s: %s", clonePrefix, w.node, want.Addr, rivalAddr, w.cloneRemedy)
		if w.clone.Swap(&text) == nil {
			w.log.Error("two hosts have the same node name", "problem", text)
		}
		since := slices.MaxFunc([]time.Time{want.Started, w.rival.Started}, time.Time.Compare)
		want.Problems = slices.Concat([]hostrecord.Problem{{Part: hostPartName, Text: text, Since: since}}, want.Problems)
	}
	// The agent that notices a clone reports it once. The other agent then leaves the record alone.
	if w.heldByRival() && (draining || reportsClone(&w.stored)) {
		return nil
	}
	want.Joined = w.joined(want.Lease, now)
	want.Fit()
	if !w.isDue(&want, now) {
		return nil
	}
	before := w.stored
	if err := w.put(ctx, want); err != nil {
		return err
	}
	if before.Process == want.Process && !slices.Equal(before.Services, want.Services) {
		w.services.AllowN(now, 1)
	}
	if before.Process == want.Process && !sameProblems(before.Problems, want.Problems) {
		w.problems.AllowN(now, 1)
	}
	return nil
}

// joined returns since when the host has been up with the given lease, or now if it was not.
func (w *hostWriter) joined(lease int64, now time.Time) time.Time {
	if h := &w.stored; h.Lease == lease && !h.Joined.IsZero() && h.State(true, false) == hostrecord.Up {
		return h.Joined
	}
	return hostrecord.Time(now)
}

// isDue reports whether want differs from the stored record, and the rate limits allow the write.
func (w *hostWriter) isDue(want *hostrecord.Host, now time.Time) bool {
	rest := w.stored
	rest.Services, rest.MoreServices, rest.Problems = want.Services, want.MoreServices, want.Problems
	switch {
	case !bytes.Equal(hostrecord.Encode(rest), hostrecord.Encode(*want)):
		return true
	case w.stored.IsEmptyNode() != want.IsEmptyNode():
		return true // it decides whether the end of the lease is a loss
	case len(w.stored.Problems) == 0 && len(want.Problems) > 0:
		return true // a flapping problem is still limited, because its removal is
	case !sameProblems(w.stored.Problems, want.Problems) && w.problems.TokensAt(now) >= 1:
		return true
	}
	return (!slices.Equal(w.stored.Services, want.Services) || w.stored.MoreServices != want.MoreServices) && w.services.TokensAt(now) >= 1
}

func sameProblems(a, b []hostrecord.Problem) bool {
	if simbug.On(simbug.ProblemLingers) && len(b) == 0 {
		return true
	}
	return slices.EqualFunc(a, b, func(a, b hostrecord.Problem) bool { return a.Part == b.Part && a.Text == b.Text })
}

func reportsClone(h *hostrecord.Host) bool {
	return slices.ContainsFunc(h.Problems, func(p hostrecord.Problem) bool { return strings.HasPrefix(p.Text, clonePrefix) })
}

func (w *hostWriter) heldByRival() bool {
	return w.rival != nil && w.stored.Process == w.rival.Process && w.stored.Lease == w.rival.Lease
}

// readRecord reads the host record, and finds out whether another agent uses this node name. A
// process cannot tell its predecessor from a running clone, so it always takes the record over at
// first. A clone is a running agent that writes the record after that.
func (w *hostWriter) readRecord(ctx context.Context, own hostrecord.Host) error {
	h, rev, err := w.get(ctx, w.node)
	if history := w.client.History(); history != w.history {
		w.history, w.ownLease, w.ownAddr, w.rival = history, 0, "", nil
	}
	if err != nil {
		return err
	}
	w.stored, w.storedRev = h, rev
	if w.ownLease == 0 && h.Lease != own.Lease && h.Addr != own.Addr && h.Left.IsZero() && h.Stopped.IsZero() {
		w.original = h.Lease
	}
	// A running machine can be cloned with its process ID, but a lease that it obtains is its own.
	if foreign := h.Process != own.Process || h.Lease != own.Lease && h.Lease != w.ownLease; foreign && h.Process != "" && w.ownLease != 0 {
		w.rival = nil
		if h.Left.IsZero() && h.Stopped.IsZero() && h.Lost.IsZero() {
			w.rival = &h
		}
	}
	if w.rival == nil {
		return nil
	}
	exists, err := w.leaseExists(ctx, w.rival.Lease)
	if !exists {
		w.rival = nil
	}
	return err
}

// get reads a host record. A record that cannot be decoded is returned as the zero value.
func (w *hostWriter) get(ctx context.Context, node string) (h hostrecord.Host, rev int64, err error) {
	r, err := w.client.Get(ctx, hostrecord.HostKey(node))
	if err != nil || len(r.KVs) == 0 {
		return h, 0, err
	}
	if h, err = hostrecord.Decode[hostrecord.Host](r.KVs[0].Value); err != nil {
		h = hostrecord.Host{}
	}
	return h, r.KVs[0].ModRevision, nil
}

func (w *hostWriter) leaseExists(ctx context.Context, id int64) (bool, error) {
	_, err := w.client.TimeToLive(ctx, id, false)
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		return false, nil
	}
	return true, err
}

// put replaces the record that was read last.
func (w *hostWriter) put(ctx context.Context, h hostrecord.Host) error {
	rev, err := w.replace(ctx, w.node, w.storedRev, sdk.OpPut(hostrecord.HostKey(w.node), hostrecord.Encode(h)))
	if err == nil {
		w.stored, w.storedRev, w.ownLease = h, rev, h.Lease
	}
	return err
}

// replace runs op if the node's record still has the revision rev, and returns the new revision.
func (w *hostWriter) replace(ctx context.Context, node string, rev int64, op sdk.Op) (int64, error) {
	r, err := w.client.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpMod(hostrecord.HostKey(node), "=", rev)}, Then: []sdk.Op{op}})
	if err == nil && !r.Succeeded {
		err = errRecordChanged
	}
	return r.Header.Revision, err
}

// syncAddress writes the address key. The key follows the host record. An agent that cannot write
// the record cannot detect clones, so it does not overwrite another address a second time.
func (w *hostWriter) syncAddress(ctx context.Context, addr string, reread, recorded bool) error {
	if addr == "" || recorded && w.heldByRival() {
		return nil
	}
	key := hostrecord.AddressKey(w.node)
	if reread {
		r, err := w.client.Get(ctx, key)
		if err != nil {
			return err
		}
		w.addrKey, w.addrRev = nil, 0
		if len(r.KVs) > 0 {
			w.addrKey, w.addrRev = r.KVs[0].Value, r.KVs[0].ModRevision
		}
	}
	stored, _ := hostrecord.Decode[hostrecord.Address](w.addrKey) // a malformed value is replaced
	value := hostrecord.Encode(hostrecord.Address{Addr: addr, Details: w.facts.details(stored.Details)})
	if !bytes.Equal(w.addrKey, value) && (recorded || w.addrKey == nil || w.ownAddr != addr || stored.Addr == addr) {
		r, err := w.client.Put(ctx, key, value)
		if err != nil {
			return err
		}
		w.addrKey, w.addrRev = value, r.Header.Revision
	}
	w.ownAddr = addr
	return nil
}

// finish writes the process's last record. Errors are only logged, because the agent is stopping.
func (w *hostWriter) finish(ctx context.Context, last hostrecord.Host) {
	err := w.readRecord(ctx, last)
	last.Joined = w.joined(last.Lease, last.Started)
	last.Fit()
	if err == nil && w.heldByRival() {
		return
	}
	if err == nil {
		err = w.put(ctx, last)
	}
	if !last.Left.IsZero() && (err == nil || isRefusal(err)) {
		err = w.removeAfterLeaving(ctx, w.node, w.storedRev, last.Addr, err)
	}
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		w.log.Warn("cannot record the shutdown in the host record", "error", err)
	}
}

// removeAfterLeaving deletes the address key of a node that has left, if it holds addr. The
// argument putErr is the result of marking the node's record as left. If there was no space for
// that, the record is deleted instead, so that the node is not reported as lost.
func (w *hostWriter) removeAfterLeaving(ctx context.Context, node string, rev int64, addr string, putErr error) error {
	if putErr != nil && !errors.Is(putErr, sdk.ErrPermissionDenied) {
		if _, err := w.replace(ctx, node, rev, sdk.OpDelete(hostrecord.HostKey(node))); err != nil {
			return err
		}
	}
	key := hostrecord.AddressKey(node)
	holdsAddr := func(value []byte) bool {
		a, err := hostrecord.Decode[hostrecord.Address](value)
		return err == nil && a.Addr == addr && (a.Details == nil || !a.Details.External)
	}
	value := w.addrKey
	if !holdsAddr(value) {
		value = hostrecord.Encode(hostrecord.Address{Addr: addr})
	}
	// The leader may have marked the key as lost, and a former name's key has unknown details.
	for {
		r, err := w.client.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpValue(key, "=", value)}, Then: []sdk.Op{sdk.OpDelete(key)}, Else: []sdk.Op{sdk.OpGet(key)}})
		if err != nil || r.Succeeded {
			return err
		}
		kv, _ := r.Results[0].Get.First()
		if value = kv.Value; !holdsAddr(value) {
			return nil
		}
	}
}

// retireFormerName marks the record of this host's previous node name as left. A copied disk looks
// like a renamed host, so the record is changed only once its agent is known to have ended.
func (w *hostWriter) retireFormerName(ctx context.Context, lease hostrecord.Lease, now time.Time) error {
	if w.renameUntil.IsZero() {
		w.renameUntil = now.Add(2*w.ttl + time.Minute)
	}
	if lease.FormerID == 0 || w.renameDone || now.After(w.renameUntil) {
		return nil
	}
	h, rev, err := w.get(ctx, lease.FormerNode)
	if err == nil && h.Lease == lease.FormerID && h.Left.IsZero() {
		// A copy has another address. The same address proves that the former agent has ended.
		if h.Stopped.IsZero() && h.Addr != lease.Addr {
			if exists, err := w.leaseExists(ctx, h.Lease); exists {
				return err
			}
		}
		h.Left, h.Stopped, h.Lost, h.LastContact, h.Problems = hostrecord.Time(now), time.Time{}, time.Time{}, time.Time{}, nil
		_, err = w.replace(ctx, lease.FormerNode, rev, sdk.OpPut(hostrecord.HostKey(lease.FormerNode), hostrecord.Encode(h)))
		if err == nil || isRefusal(err) {
			err = w.removeAfterLeaving(ctx, lease.FormerNode, rev, h.Addr, err)
		}
	}
	if err != nil && !isRefusal(err) {
		return err
	}
	w.renameDone = true
	return nil
}
