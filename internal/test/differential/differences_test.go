package differential

import (
	"regexp"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// difference is one way in which we answer otherwise than etcd on purpose.
// doc.go lists them for readers.
type difference struct {
	name string
	// excuses says whether it is this, and nothing else, that tells the answers apart.
	excuses func(s Step, etcd, ours string) bool
}

// differences is the whole list. Anything that it doesn't excuse is a bug.
func differences() []difference {
	return []difference{
		{"text of malformed messages", func(_ Step, etcd, ours string) bool {
			return unreadable.MatchString(etcd) && unreadable.MatchString(ours)
		}},
		{"keys_only leaves out values alone", func(s Step, etcd, ours string) bool {
			return asksKeys(s) && len(ours) > len(etcd) && withoutLeases(etcd) == withoutLeases(ours)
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
			// etcd's cache: it was hashed before the compaction forgot what went before.
			cached := strings.HasPrefix(etcd, "{header:") && field(etcd, "compact_revision") < field(etcd, "hash_revision")
			if s.Method == hashMethod && cached && field(etcd, "hash_revision") == 0 {
				return field(ours, "compact_revision") >= 0 // the store was compacted at 0, which else asks for now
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

// field is a number in an answer, 0 if it isn't there.
func field(text, name string) (n int64) {
	m := regexp.MustCompile(`[ {]` + name + `:(-?\d+)`).FindStringSubmatch(text)
	if m != nil {
		n, _ = strconv.ParseInt(m[1], 10, 64)
	}
	return n
}

// declared are the codes that etcd has for what it sends as Unknown.
var declared = regexp.MustCompile(`^(FailedPrecondition|ResourceExhausted|InvalidArgument|NotFound): (etcdserver|election): `)

var unreadable = regexp.MustCompile(`^Internal: grpc: (error unmarshalling request|failed to unmarshal the received message): `)

var leaseField = regexp.MustCompile(` lease:[^ }]+`)

func withoutLeases(text string) string { return leaseField.ReplaceAllString(text, "") }

var pairs = regexp.MustCompile(`kvs:\{[^}]*\}`)

// asksKeys tells whether a range of the step is of keys alone.
func asksKeys(s Step) bool {
	return anyRange(s, func(r *pb.RangeRequest) bool { return r.KeysOnly })
}

// cutsUnsorted tells whether a range of the step has a limit and a target to sort by, but no order.
func cutsUnsorted(s Step) bool {
	return anyRange(s, func(r *pb.RangeRequest) bool {
		return r.SortOrder == pb.RangeRequest_NONE && r.SortTarget != pb.RangeRequest_KEY && r.Limit > 0
	})
}

// sortsStream tells whether a stream has a target to sort by, but no order.
func sortsStream(s Step) bool {
	return anyRange(s, func(r *pb.RangeRequest) bool {
		return r.SortOrder == pb.RangeRequest_NONE && r.SortTarget != pb.RangeRequest_KEY
	})
}

// anyRange looks for a range in a step; what was mangled may hold any.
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
