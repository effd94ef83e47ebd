package sdk

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// maxNamedRanges limits how many keys and ranges an error message lists.
const maxNamedRanges = 6

// explainDenial adds the user and the request's keys to an authentication or permission error,
// because the member's message includes neither. It modifies err in place and returns it, so err
// must not be shared with another goroutine yet.
func (f *failover) explainDenial(err error, request any) error {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.subject != "" {
		return err
	}
	if refusal := f.finder.refusal(); refusal != nil && errors.Is(e, ErrUnauthenticated) {
		e.Status, e.kinds = refusal.GRPCStatus(), append(e.kinds, ErrPermissionDenied)
	}

	var parts []string
	if f.cfg.Username != "" {
		parts = append(parts, fmt.Sprintf("user %q", f.cfg.Username))
	}
	switch {
	case errors.Is(e, ErrPermissionDenied):
		ranges := appendAccesses(nil, request)
		if len(ranges) > maxNamedRanges {
			ranges = append(ranges[:maxNamedRanges], fmt.Sprintf("and %d more", len(ranges)-maxNamedRanges))
		}
		parts = append(parts, ranges...)
	case !errors.Is(e, ErrUnauthenticated):
		return err
	}
	e.subject = strings.Join(parts, ", ")
	return err
}

// appendAccesses appends a description of each distinct key or range that request reads or writes.
func appendAccesses(list []string, request any) []string {
	add := func(verb string, key, end []byte) {
		if s := verb + " " + describeRange(key, end); !slices.Contains(list, s) {
			list = append(list, s)
		}
	}
	switch r := request.(type) {
	case *pb.RangeRequest:
		add("reading", r.GetKey(), r.GetRangeEnd())
	case *pb.WatchCreateRequest:
		add("reading", r.GetKey(), r.GetRangeEnd())
	case *pb.PutRequest:
		add("writing", r.GetKey(), nil)
	case *pb.DeleteRangeRequest:
		add("writing", r.GetKey(), r.GetRangeEnd())
	case *musterpb.AppendRequest, *musterpb.ResolveRequest:
		if prefix := r.(interface{ GetPrefix() []byte }).GetPrefix(); len(prefix) > 0 {
			add("reading and writing", prefix, prefixEnd(prefix))
		}
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
			switch o := op.GetRequest().(type) {
			case *pb.RequestOp_RequestRange:
				list = appendAccesses(list, o.RequestRange)
			case *pb.RequestOp_RequestPut:
				list = appendAccesses(list, o.RequestPut)
			case *pb.RequestOp_RequestDeleteRange:
				list = appendAccesses(list, o.RequestDeleteRange)
			case *pb.RequestOp_RequestTxn:
				list = appendAccesses(list, o.RequestTxn)
			}
		}
		for _, c := range r.GetCompare() {
			add("reading", c.GetKey(), c.GetRangeEnd())
		}
	}
	return list
}

func describeRange(key, end []byte) string {
	switch {
	case len(end) == 0:
		return fmt.Sprintf("key %.200q", key)
	case string(end) == "\x00" && string(key) == "\x00":
		return "all keys"
	case string(end) == "\x00":
		return fmt.Sprintf("keys from %.200q", key)
	case string(end) == string(prefixEnd(key)):
		return fmt.Sprintf("prefix %.200q", key)
	}
	return fmt.Sprintf("range %.200q to %.200q", key, end)
}
