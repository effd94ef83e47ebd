package v2http

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// An outcome holds the result of a successful request. It also lists any leases that are no longer
// in use after the request.
type outcome struct {
	event  *Event
	header *pb.ResponseHeader
	unused []unusedLease
}

// write executes a write request. It reads the current state of the path, plans the write, and
// commits the plan in a transaction that checks that the state is unchanged. If the state has
// changed, the transaction returns the new state, and the write is planned again.
func (h *Handler) write(ctx context.Context, method string, r *request) (out outcome, err error) {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	// The first attempt may use a stale read. If planWrite returns an error for that state, the
	// loop below reads again, linearizably, before it reports the error.
	s, err := h.readPathState(ctx, r.path, true)
	if err != nil {
		return out, err
	}
	now, fresh := time.Now(), false
	var lease int64
	for {
		p, planErr := planWrite(method, r, s, lease, now)
		switch {
		case planErr != nil && fresh:
			out.unused = []unusedLease{{lease: lease}}
			return out, planErr
		case planErr != nil:
			if s, err = h.readPathState(ctx, r.path, false); err != nil {
				return out, err
			}
			fresh = true
			continue
		case r.ttl != nil && lease == 0 && !p.deletes:
			if lease, err = h.grant(ctx, *r.ttl, now); err != nil {
				return out, err
			}
			continue // plan again with the lease
		}
		txn := &pb.TxnRequest{Compare: p.guards, Success: p.ops, Failure: pathStateOps(r.path, false)}
		if s.restricted {
			// The caller has no permission to read the node's ancestors or descendants, so the txn
			// cannot check that they are unchanged. If one of them is created concurrently, a path
			// can end up as both a value and a directory. The v2 API then shows the directory, as
			// it does when v3 clients create both.
			txn.Compare, txn.Failure = slices.DeleteFunc(p.guards, func(c *pb.Compare) bool { return string(c.Key) != p.key || c.RangeEnd != nil }), nil
		}
		done, err := h.commit(ctx, txn, p.keepParent)
		switch {
		case err != nil:
			return out, err // the outcome is unknown, so keep the lease
		case !done.Succeeded && method == http.MethodPost && done.Header.Revision == s.header.Revision:
			// Nothing has changed, so a client has put a key with the next in-order name.
			out.unused = []unusedLease{{lease: lease}}
			return out, newError(codeExists, p.key, s.header.Revision)
		case !done.Succeeded && s.restricted:
			if s, err = h.readRestricted(ctx, r.path); err != nil {
				return out, err
			}
			continue
		case !done.Succeeded:
			s, fresh = parsePathState(r.path, done), true
			continue
		}
		var replaced int64
		out.header = done.Header
		out.event, replaced = p.event(done, now)
		out.unused = []unusedLease{{lease: replaced}}
		if r.ttl != nil && *r.ttl == 0 {
			// a TTL of zero expires immediately
			out.unused = append(out.unused, unusedLease{lease, true})
		}
		return out, nil
	}
}

// commit executes txn together with keepParent, an optional operation that preserves the parent
// directory. If the caller has no permission for keepParent, commit executes txn alone.
func (h *Handler) commit(ctx context.Context, txn *pb.TxnRequest, keepParent *pb.RequestOp) (*pb.TxnResponse, error) {
	if keepParent != nil {
		more := &pb.TxnRequest{Compare: txn.Compare, Success: append(slices.Clip(txn.Success), keepParent), Failure: txn.Failure}
		if done, err := h.kv.Txn(ctx, more, callSize); !isRPCError(err, rpctypes.ErrGRPCPermissionDenied) {
			return done, err
		}
	}
	return h.kv.Txn(ctx, txn, callSize)
}

func (h *Handler) readPathState(ctx context.Context, p string, stale bool) (*pathState, error) {
	seen, err := h.kv.Txn(ctx, &pb.TxnRequest{Success: pathStateOps(p, stale)}, callSize)
	switch {
	case isRPCError(err, rpctypes.ErrGRPCPermissionDenied):
		return h.readRestricted(ctx, p)
	case isRPCError(err, rpctypes.ErrGRPCTooManyOps):
		return nil, newError(codeInvalidField, fmt.Sprintf("a key path with %d segments requires more operations than the cluster allows in a transaction (--max-txn-ops)", strings.Count(p, "/")), 0)
	case err != nil:
		return nil, err
	}
	return parsePathState(p, seen), nil
}

// readRestricted is like readPathState, for a caller that lacks permission to read the keys above
// or below p. It reads those keys with the server's identity.
func (h *Handler) readRestricted(ctx context.Context, p string) (*pathState, error) {
	value, err := h.kv.Range(ctx, &pb.RangeRequest{Key: []byte(p)})
	if err != nil {
		return nil, err
	}
	around, err := h.ownKV.Txn(withoutCaller(ctx), &pb.TxnRequest{Success: pathStateOps(p, false)}, callSize)
	if err != nil {
		return nil, err
	}
	s := parsePathState(p, around)
	s.restricted, s.target.file = true, nil
	if len(value.Kvs) > 0 {
		s.target.file = value.Kvs[0]
	}
	return s, nil
}

// withoutCaller removes the caller's identity from the outgoing metadata of ctx.
func withoutCaller(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, metadata.MD{})
}

// event returns the v2 event that describes an executed plan. It also returns the lease that the
// node had before the write.
func (p *plan) event(done *pb.TxnResponse, now time.Time) (ev *Event, replaced int64) {
	ev, replaced = &Event{Action: actionOf(p.kind)}, p.lease
	for _, r := range done.Responses {
		prev := r.GetResponsePut().GetPrevKv()
		if kvs := r.GetResponseDeleteRange().GetPrevKvs(); len(kvs) > 0 {
			prev = kvs[0]
		}
		if prev != nil {
			ev.Prev, replaced = nodeOf(prev, now), prev.Lease
		}
		if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
			ev.Node = nodeOf(kvs[0], now)
		}
	}
	if p.prev != nil {
		ev.Prev = p.prev
	}
	if p.deletes {
		ev.Node = ev.Prev.tombstone(done.Header.GetRevision())
	} else if p.prev != nil {
		ev.Node.Created = p.prev.Created // a directory's created index is that of its oldest key
	}
	return ev, replaced
}

// serveKeys handles /v2/keys.
func (h *Handler) serveKeys(w http.ResponseWriter, q *http.Request) {
	switch q.Method {
	case http.MethodGet, http.MethodHead, http.MethodPut, http.MethodPost, http.MethodDelete:
	case http.MethodOptions:
		return
	default:
		notAllowed(w, "HEAD,GET,PUT,POST,DELETE")
		return
	}
	h.setClusterID(w)
	r, err := parse(q, q.URL.Path[len(keysPath):])
	if err != nil {
		toError(err).writeTo(w)
		return
	}
	var out outcome
	switch {
	case q.Method == http.MethodGet && r.wait && !r.quorum:
		h.watch(w, q, r)
		return
	case q.Method == http.MethodGet || q.Method == http.MethodHead:
		out.event, out.header, err = h.get(q.Context(), r)
	default:
		out, err = h.write(q.Context(), q.Method, r)
	}
	h.counts.count(q.Method, r, err)
	if err != nil {
		toError(err).writeTo(w)
	} else {
		h.setIndexHeaders(w, out.header)
		out.event.writeTo(w, r.noValue)
	}
	for _, s := range out.unused {
		if s.lease != 0 {
			_ = http.NewResponseController(w).Flush() // do not make the client wait for the cleanup
			h.revokeUnused(q.Context(), s)
		}
	}
}

func (e *Event) writeTo(w http.ResponseWriter, brief bool) {
	if e.listing != nil {
		w.Header().Set("Content-Type", "application/json")
		_ = e.listing.writeEvent(w) // fails only if the client has disconnected
		return
	}
	code := http.StatusOK
	if e.created() {
		code = http.StatusCreated
	}
	switch e.Action {
	case "get", "delete", "compareAndDelete":
	default:
		if brief {
			e = &Event{Action: e.Action}
		}
	}
	writeJSON(w, code, e)
}
