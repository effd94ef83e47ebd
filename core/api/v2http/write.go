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

// outcome is what became of a request.
type outcome struct {
	event *Event
	at    *pb.ResponseHeader
	spent []spent
}

// write carries a request out: it looks, decides, and writes on condition that what the decision rests on still
// holds. Where it doesn't, the transaction says how things are now, and the next decision rests on that.
func (h *Handler) write(ctx context.Context, method string, r *request) (out outcome, err error) {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	if h.cfg.Allow != nil {
		if err := h.cfg.Allow(ctx); err != nil {
			return out, err
		}
	}
	// This member's state may lag behind, which does for a start. A refusal needs a newer look.
	s, err := h.look(ctx, r.path, true)
	if err != nil {
		return out, err
	}
	now, fresh := time.Now(), false
	var lease int64
	for {
		p, refused := decide(method, r, s, lease, now)
		switch {
		case refused != nil && fresh:
			out.spent = []spent{{lease: lease}}
			return out, refused
		case refused != nil:
			if s, err = h.look(ctx, r.path, false); err != nil {
				return out, err
			}
			fresh = true
			continue
		case r.ttl != nil && lease == 0 && !p.gone:
			if lease, err = h.grant(ctx, *r.ttl, now); err != nil {
				return out, err
			}
			continue // now that there is one to write
		}
		txn := &pb.TxnRequest{Compare: p.guards, Success: p.ops, Failure: look(r.path, false)}
		if s.closed {
			// What lies around the node can't be guarded. If a value comes there at this very moment, v2 sees
			// the directory of the same path, as it does where v3 has made both.
			txn.Compare, txn.Failure = slices.DeleteFunc(p.guards, func(c *pb.Compare) bool { return string(c.Key) != p.key || c.RangeEnd != nil }), nil
		}
		done, err := h.carryOut(ctx, txn, p.stay)
		switch {
		case err != nil:
			return out, err // perhaps it was carried out: nobody knows, so the lease stays
		case !done.Succeeded && s.closed:
			if s, err = h.lookAround(ctx, r.path); err != nil {
				return out, err
			}
			continue
		case !done.Succeeded:
			s, fresh = readScene(r.path, done), true
			continue
		}
		var replaced int64
		out.at = done.Header
		out.event, replaced = p.event(done, now)
		out.spent = []spent{{lease: replaced}}
		if r.ttl != nil && *r.ttl == 0 {
			out.spent = append(out.spent, spent{lease, true}) // it lasts no time at all
		}
		return out, nil
	}
}

// carryOut adds to a txn what keeps the node's directory, unless the caller may not write that.
func (h *Handler) carryOut(ctx context.Context, txn *pb.TxnRequest, stay *pb.RequestOp) (*pb.TxnResponse, error) {
	if stay != nil {
		more := &pb.TxnRequest{Compare: txn.Compare, Success: append(slices.Clip(txn.Success), stay), Failure: txn.Failure}
		if done, err := h.kv.Txn(ctx, more, callSize); !is(err, rpctypes.ErrGRPCPermissionDenied) {
			return done, err
		}
	}
	return h.kv.Txn(ctx, txn, callSize)
}

func (h *Handler) look(ctx context.Context, p string, stale bool) (*scene, error) {
	seen, err := h.kv.Txn(ctx, &pb.TxnRequest{Success: look(p, stale)}, callSize)
	switch {
	case is(err, rpctypes.ErrGRPCPermissionDenied):
		return h.lookAround(ctx, p)
	case is(err, rpctypes.ErrGRPCTooManyOps):
		return nil, refusal(codeInvalidField, fmt.Sprintf("a path of %d parts takes more operations than the cluster allows in a transaction (--max-txn-ops)", strings.Count(p, "/")), 0)
	case err != nil:
		return nil, err
	}
	return readScene(p, seen), nil
}

// lookAround is look for a caller who may read the value at most.
func (h *Handler) lookAround(ctx context.Context, p string) (*scene, error) {
	value, err := h.kv.Range(ctx, &pb.RangeRequest{Key: []byte(p)})
	if err != nil {
		return nil, err
	}
	around, err := h.ownKV.Txn(inOwnName(ctx), &pb.TxnRequest{Success: look(p, false)}, callSize)
	if err != nil {
		return nil, err
	}
	s := readScene(p, around)
	s.closed, s.own.file = true, nil
	if len(value.Kvs) > 0 {
		s.own.file = value.Kvs[0]
	}
	return s, nil
}

// inOwnName takes the caller off a context: he is in its metadata.
func inOwnName(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, metadata.MD{})
}

// event is what a plan has done, and the lease that the node had before.
func (p *plan) event(done *pb.TxnResponse, now time.Time) (ev *Event, replaced int64) {
	ev, replaced = &Event{Action: actionOf(p.kind)}, p.lease
	for _, r := range done.Responses {
		was := r.GetResponsePut().GetPrevKv()
		if kvs := r.GetResponseDeleteRange().GetPrevKvs(); len(kvs) > 0 {
			was = kvs[0]
		}
		if was != nil {
			ev.Prev, replaced = nodeOf(was, now), was.Lease
		}
		if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
			ev.Node = nodeOf(kvs[0], now)
		}
	}
	if p.prev != nil {
		ev.Prev = p.prev
	}
	if p.gone {
		ev.Node = ev.Prev.remains(done.Header.GetRevision())
	} else if p.prev != nil {
		ev.Node.Created = p.prev.Created // a directory is as old as the oldest key in it
	}
	return ev, replaced
}

// keys answers requests for /v2/keys.
func (h *Handler) keys(w http.ResponseWriter, q *http.Request) {
	switch q.Method {
	case http.MethodGet, http.MethodHead, http.MethodPut, http.MethodPost, http.MethodDelete:
	case http.MethodOptions:
		return
	default:
		notAllowed(w, "HEAD,GET,PUT,POST,DELETE")
		return
	}
	h.identify(w)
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
		out.event, out.at, err = h.get(q.Context(), r)
	default:
		out, err = h.write(q.Context(), q.Method, r)
	}
	h.counts.count(q.Method, r, err)
	if err != nil {
		toError(err).writeTo(w)
	} else {
		h.locate(w, out.at)
		out.event.writeTo(w, r.noValue)
	}
	for _, s := range out.spent {
		if s.lease != 0 {
			_ = http.NewResponseController(w).Flush() // the client has its answer and needn't wait for this
			h.end(q.Context(), s)
		}
	}
}

func (e *Event) writeTo(w http.ResponseWriter, brief bool) {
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
	answer(w, code, e)
}
