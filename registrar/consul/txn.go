package consul

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
)

// maxTxnOps is Consul's limit for the operations of a transaction.
const maxTxnOps = 128

// parseTxn returns the operations in the body of a request to /v1/txn. Like Consul, it skips empty
// elements.
func parseTxn(body []byte) ([]keyOp, error) {
	// Count the elements first. Decoded, a long list of empty ones is much larger than the body.
	var count []struct{}
	err := json.Unmarshal(body, &count)
	if len(count) > maxTxnOps {
		return nil, statusError(http.StatusRequestEntityTooLarge, "Transaction contains too many operations (%d > %d)", len(count), maxTxnOps)
	}
	var elements []struct {
		KV                   *keyOp
		Node, Service, Check *json.RawMessage
	}
	if err == nil {
		err = httpx.DecodeJSON(body, &elements)
	}
	if err != nil {
		return nil, badRequest("Failed to parse body: expected a list of operations such as {\"KV\": {\"Verb\": \"get\", \"Key\": \"a\"}}: %v", err)
	}
	var ops []keyOp
	for _, element := range elements {
		switch op := element.KV; {
		case element.Node != nil || element.Service != nil || element.Check != nil:
			return nil, statusError(http.StatusNotImplemented, "transactions support only KV operations: use /v1/catalog/register for nodes, services and checks")
		case op == nil:
		case op.Namespace != "" && !strings.EqualFold(op.Namespace, registry.DefaultNamespace):
			return nil, errKeyNamespace
		case op.Partition != "" && op.Partition != "default":
			return nil, badRequest("partitions are not supported: use a key prefix instead")
		default:
			ops = append(ops, *op)
		}
	}
	return ops, nil
}

// checkTxnKeys returns the failures of the operations whose keys are invalid.
func checkTxnKeys(ops []keyOp) (failures []opFailure) {
	for i, op := range ops {
		switch {
		case op.Key == "" && op.Verb != verbDeleteTree:
			failures = append(failures, opFailure{OpIndex: i, What: "Must provide key"})
		case strings.HasPrefix(op.Key, "/"):
			// Consul keeps "/a" and "a" apart, so dropping the slash could delete the wrong keys.
			failures = append(failures, opFailure{OpIndex: i, What: fmt.Sprintf("key %q must not begin with a '/'", op.Key)})
		}
	}
	return failures
}

type txnResult struct{ KV *pair }

type txnReply struct {
	Results []txnResult
	Errors  []opFailure
}

// readTxnReply is the reply to a transaction that has no writes. Index and ConsistencyLevel are
// empty in Consul too.
type readTxnReply struct {
	txnReply
	Index            int64
	LastContact      time.Duration
	KnownLeader      bool
	ConsistencyLevel string
}

func (a *API) transaction(r *request) error {
	if err := a.checkKeyScope(r); err != nil {
		return err
	}
	body, err := r.keyBody()
	if err != nil {
		return err
	}
	ops, err := parseTxn(body)
	if err != nil {
		return err
	}
	q, readOnly := queryFor(ops), !slices.ContainsFunc(ops, keyOp.writes)
	var age time.Duration
	if readOnly {
		b, err := r.blocking()
		if err != nil {
			return err
		}
		age = a.allowStale(&q, b.stale)
	}
	out := txnOutcome{failures: checkTxnKeys(ops)}
	if len(out.failures) == 0 {
		if out, err = a.transact(r.Context(), ops, q, true); err != nil {
			return explainDenial(err, ops)
		}
	}
	reply := txnReply{Errors: out.failures}
	if len(out.failures) == 0 {
		reply.Results = make([]txnResult, len(out.results))
		for i := range out.results {
			reply.Results[i].KV = &out.results[i]
		}
	}
	results, large := reply.Results, sizeOf(out.results) > maxBufferedReply
	if large {
		reply.Results = results[:0]
	}
	var v any = reply
	if readOnly {
		r.setAgeHeaders(age)
		v = readTxnReply{txnReply: reply, LastContact: age, KnownLeader: age == 0}
	}
	if large {
		return streamList(r, v, results)
	}
	if len(out.failures) == 0 {
		return r.reply(v)
	}
	data, err := r.encode(v)
	if err == nil {
		r.w.Header().Set("Content-Type", "application/json")
		_ = http.NewResponseController(r.w).SetWriteDeadline(time.Now().Add(transferTimeout))
		r.w.WriteHeader(http.StatusConflict)
		_, _ = r.w.Write(data) // fails only if the client has disconnected
	}
	return err
}
