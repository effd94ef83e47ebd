package differential

import (
	"regexp"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// A difference is an intentional deviation from etcd's responses. All differences are listed in
// doc.go.
type difference struct {
	name string
	// excuses reports whether this difference alone explains the mismatch between the responses.
	excuses func(s Step, etcd, ours string) bool
}

// differences returns all intentional differences. Any other mismatch is a bug.
func differences() []difference {
	return []difference{
		{"text of malformed messages", func(_ Step, etcd, ours string) bool {
			return unreadable.MatchString(etcd) && unreadable.MatchString(ours)
		}},
		{"keys_only leaves out values alone", func(s Step, etcd, ours string) bool {
			return hasKeysOnlyRange(s) && len(ours) > len(etcd) && withoutLeases(etcd) == withoutLeases(ours)
		}},
		{"the size limit is the request's own", func(s Step, etcd, ours string) bool {
			const limit, around = 1536 << 10, 32
			n := proto.Size(s.Request)
			return etcd == "InvalidArgument: etcdserver: request is too large" && n > limit-around && n <= limit && strings.HasPrefix(ours, "{header:")
		}},
		{"sorted before it is cut", func(s Step, etcd, ours string) bool {
			return cutsUnsorted(s) && pairs.ReplaceAllString(etcd, "kvs") == pairs.ReplaceAllString(ours, "kvs")
		}},
		{"a stream is never sorted", func(s Step, _, ours string) bool {
			return s.Method == kvService+"RangeStream" && sortsStream(s) && ours == "Unimplemented: RangeStream does not support custom sort orders"
		}},
		{"hash of a negative revision", func(s Step, etcd, ours string) bool {
			return s.Method == hashMethod && field(etcd, "hash_revision") < 0 && field(ours, "hash_revision") == field(ours, "revision")
		}},
		{"hashes from before a compaction", func(s Step, etcd, ours string) bool {
			// etcd returns a hash that it cached before the compaction.
			cached := strings.HasPrefix(etcd, "{header:") && field(etcd, "compact_revision") < field(etcd, "hash_revision")
			if s.Method == hashMethod && cached && field(etcd, "hash_revision") == 0 {
				// In a request, revision 0 normally means the current revision. But if the store
				// was compacted at revision 0, etcd returns the hash that it cached at that
				// compaction.
				return field(ours, "compact_revision") >= 0
			}
			return s.Method == hashMethod && cached &&
				(ours == "OutOfRange: etcdserver: mvcc: required revision has been compacted" ||
					field(ours, "compact_revision") == field(etcd, "hash_revision") && field(ours, "hash_revision") == field(etcd, "hash_revision"))
		}},
		{"declared codes", func(_ Step, etcd, ours string) bool {
			message, ok := strings.CutPrefix(etcd, "Unknown: ")
			_, text, _ := strings.Cut(ours, ": ")
			return ok && text == message && declared.MatchString(ours)
		}},
	}
}

// field returns the value of a numeric field in a response, or 0 if it is absent.
func field(text, name string) (n int64) {
	m := regexp.MustCompile(`[ {]` + name + `:(-?\d+)`).FindStringSubmatch(text)
	if m != nil {
		n, _ = strconv.ParseInt(m[1], 10, 64)
	}
	return n
}

// The pattern declared matches Muster's version of the errors that etcd sends with the gRPC code
// Unknown. Muster sends these errors with more specific codes, such as the codes that etcd's API
// declares for them.
var declared = regexp.MustCompile(`^(FailedPrecondition|ResourceExhausted|InvalidArgument|NotFound): (etcdserver|election): `)

var unreadable = regexp.MustCompile(`^Internal: grpc: (error unmarshalling request|failed to unmarshal the received message): `)

var leaseField = regexp.MustCompile(` lease:[^ }]+`)

func withoutLeases(text string) string { return leaseField.ReplaceAllString(text, "") }

var pairs = regexp.MustCompile(`kvs:\{[^}]*\}`)

// hasKeysOnlyRange reports whether s contains a keys-only range.
func hasKeysOnlyRange(s Step) bool {
	return anyRange(s, func(r *pb.RangeRequest) bool { return r.KeysOnly })
}

// cutsUnsorted reports whether s contains a range with a limit and a sort target but no sort order.
func cutsUnsorted(s Step) bool {
	return anyRange(s, func(r *pb.RangeRequest) bool {
		return r.SortOrder == pb.RangeRequest_NONE && r.SortTarget != pb.RangeRequest_KEY && r.Limit > 0
	})
}

// sortsStream reports whether s is a range stream with a sort target but no sort order.
func sortsStream(s Step) bool {
	return anyRange(s, func(r *pb.RangeRequest) bool {
		return r.SortOrder == pb.RangeRequest_NONE && r.SortTarget != pb.RangeRequest_KEY
	})
}

// anyRange reports whether s contains a range request that satisfies the predicate. A deliberately
// corrupted range or txn request always counts, because it may decode to any range.
func anyRange(s Step, is func(*pb.RangeRequest) bool) bool {
	switch r := s.Request.(type) {
	case *pb.RangeRequest:
		return s.Mangle != 0 || is(r)
	case *pb.TxnRequest:
		found := s.Mangle != 0
		eachOp(r, func(op *pb.RequestOp) { found = found || op.GetRequestRange() != nil && is(op.GetRequestRange()) })
		return found
	}
	return false
}
