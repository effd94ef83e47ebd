package spec

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// A Host is an enrolled agent whose roles grant it all keys. That is the worst case, because roles
// can only add to what an agent may do.
type Host struct {
	Node     string
	Number   uint32
	Services []string // NS/SVC, NS/* or */*
	Local    bool     // stands for the host's programs, whose local roles grant all keys
}

const label = `[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?`

var (
	instanceOrHealthKey = regexp.MustCompile(`^/muster/v1/(inst|health)/(` + label + `)/(` + label + `)/(` + label + `)$`)
	heldKey             = regexp.MustCompile(`^/muster/v1/(held)/(` + label + `)/(` + label + `)/(` + label + `)/` + label + `$`)
	closedPrefixes      = []string{"/muster/v1/", "/muster/hosts/", "/muster/vanished/", "/muster/far/", "/muster/link/"}
)

// instanceOf returns the kind of an instance's key, which is inst, health or held, and the key of
// the instance's record. The kind is empty unless the host may register that service.
func (h Host) instanceOf(key []byte) (kind, record string) {
	m := instanceOrHealthKey.FindStringSubmatch(string(key))
	if m == nil {
		m = heldKey.FindStringSubmatch(string(key))
	}
	if m == nil || !slices.ContainsFunc(h.Services, func(s string) bool { return s == m[2]+"/"+m[3] || s == m[2]+"/*" || s == "*/*" }) {
		return "", ""
	}
	return m[1], "/muster/v1/inst/" + m[2] + "/" + m[3] + "/" + m[4]
}

func (h Host) overrideKey() string { return "/muster/v1/ovr-node/" + h.Node }

// isLeased reports whether the host may write key, but only with a lease.
func (h Host) isLeased(key []byte) bool {
	kind, _ := h.instanceOf(key)
	return kind != "" || string(key) == h.overrideKey() || string(key) == "/muster/v1/note-node/"+h.Node
}

// isOpen reports whether the host may write a range without conditions.
func (h Host) isOpen(key, end []byte) bool {
	if len(end) == 0 && (string(key) == "/muster/hosts/"+h.Node || string(key) == "/muster/v1/node/"+h.Node) {
		return true
	}
	return !slices.ContainsFunc(closedPrefixes, func(p string) bool {
		return contains(key, end, []byte(p)) || len(key) >= len(p) && string(key[:len(p)]) == p
	})
}

func (h Host) wasGranted(id int64) bool { return !h.Local && id>>16 == 0x6d68<<32|int64(h.Number) }

// mayHold reports whether h may be granted a lease. Local programs get those that are no host's.
func (h Host) mayHold(id int64) bool { return h.wasGranted(id) || h.Local && id>>48 != 0x6d68 }

// claims returns the node and the owner of an instance record.
func claims(value []byte) (node, owner string) {
	var record struct{ Node, Owner string }
	_ = json.Unmarshal(value, &record) // a malformed record names no node
	return record.Node, record.Owner
}

// isOthers reports whether an instance exists and is not the host's.
func (s *State) isOthers(h Host, record string) bool {
	node, _ := claims(s.keys[record].GetValue())
	return s.keys[record] != nil && node != h.Node
}

// isOfOwnInstance reports whether key belongs to an existing instance of the host, of any service.
func (s *State) isOfOwnInstance(h Host, key []byte) bool {
	h.Services = []string{"*/*"}
	_, record := h.instanceOf(key)
	return (s.keys[record] != nil || h.Local && record != "" && s.Get(key) == nil) && !s.isOthers(h, record)
}

// HostMay reports whether the host rule lets h make a valid request that writes.
func (s *State) HostMay(h Host, req proto.Message) bool {
	var op pb.RequestOp
	switch r := req.(type) {
	case *pb.LeaseGrantRequest:
		return h.mayHold(r.ID)
	case *pb.LeaseRevokeRequest:
		return s.HostMayUse(h, r.ID)
	case *pb.PutRequest:
		op.Request = &pb.RequestOp_RequestPut{RequestPut: r}
	case *pb.DeleteRangeRequest:
		op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}
	case *pb.TxnRequest:
		op.Request = &pb.RequestOp_RequestTxn{RequestTxn: r}
	default:
		return false
	}
	if !s.hostMayName(h, &op) {
		return false
	}
	executed := s.plan(&pb.TxnRequest{Success: []*pb.RequestOp{&op}}).flatten()
	return !slices.ContainsFunc(executed, func(op *pb.RequestOp) bool { return !s.hostMayExecute(h, op, executed) })
}

// flatten returns the planned operations, including nested ones.
func (p *plan) flatten() (ops []*pb.RequestOp) {
	for _, op := range p.ops {
		ops = append(ops, op)
		if p.nested[op] != nil {
			ops = append(ops, p.nested[op].flatten()...)
		}
	}
	return ops
}

// hostMayName checks the keys and leases in all branches of an operation.
func (s *State) hostMayName(h Host, op *pb.RequestOp) bool {
	if r := op.GetRequestPut(); r != nil {
		return (h.isOpen(r.Key, nil) || h.isLeased(r.Key)) && (h.wasGranted(r.Lease) || s.HostMayUse(h, r.Lease))
	}
	if r := op.GetRequestDeleteRange(); r != nil {
		return h.isOpen(r.Key, r.RangeEnd) || len(r.RangeEnd) == 0 && (h.isLeased(r.Key) || s.isOfOwnInstance(h, r.Key))
	}
	nested := slices.Concat(op.GetRequestTxn().GetSuccess(), op.GetRequestTxn().GetFailure())
	return !slices.ContainsFunc(nested, func(op *pb.RequestOp) bool { return !s.hostMayName(h, op) })
}

// hostMayExecute checks the records that op, which is one of the executed operations, replaces and
// stores.
func (s *State) hostMayExecute(h Host, op *pb.RequestOp, executed []*pb.RequestOp) bool {
	put, key := op.GetRequestPut(), op.GetRequestDeleteRange().GetKey()
	if put != nil {
		key = put.Key
	}
	kind, record := h.instanceOf(key)
	switch {
	case !h.isLeased(key):
		return true
	case put != nil && (put.Lease == 0 || put.IgnoreValue || put.IgnoreLease), s.isOthers(h, record):
		return false
	case string(key) == h.overrideKey():
		old := s.Get(key)
		return (old == nil || h.wasGranted(old.Lease)) && (put == nil || h.wasGranted(put.Lease))
	case put == nil || kind == "":
		return true
	case kind == "inst":
		node, owner := claims(put.Value)
		return node == h.Node && (owner == "" || owner == h.Node || h.Local && (owner == "http" || owner == "sdk"))
	}
	return s.keys[record] != nil || slices.ContainsFunc(executed, func(op *pb.RequestOp) bool { return string(op.GetRequestPut().GetKey()) == record })
}

// HostMayUse reports whether h may renew or revoke a lease, or attach a key to one that it was not
// granted.
func (s *State) HostMayUse(h Host, id int64) bool {
	if _, exists := s.leases[id]; !exists {
		return true
	}
	if h.Local && !h.mayHold(id) {
		return false
	}
	hasInstance := false
	for _, key := range s.LeaseKeys(id) {
		switch kind, record := h.instanceOf(key); {
		case kind == "inst" && s.isOthers(h, record):
			return false
		case kind == "inst":
			hasInstance = true
		case kind != "", string(key) == fmt.Sprintf("/muster/v1/suspect/%016x", id):
		case !h.mayHold(id) || !h.isOpen(key, nil) && !h.isLeased(key):
			return false
		}
	}
	return hasInstance || h.mayHold(id)
}
