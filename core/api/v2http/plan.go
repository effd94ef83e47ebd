package v2http

import (
	"fmt"
	"net/http"
	"path"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/core/machine"
)

// A plan holds the v3 operations for a v2 write, and the conditions under which they are valid.
type plan struct {
	kind       machine.Origin
	guards     []*pb.Compare
	ops        []*pb.RequestOp
	key        string        // the path of the v2 node (a key or a directory)
	dir        bool          // a directory is written or deleted
	deletes    bool          // the node is deleted
	prev       *Node         // the directory's previous state
	keepParent *pb.RequestOp // preserves the parent directory; see preserveParent
	lease      int64         // the lease of a recursively deleted directory
}

// planWrite plans a request against the path state s. It is a pure function; now is used only to
// compute the TTLs of nodes.
func planWrite(method string, r *request, s *pathState, lease int64, now time.Time) (*plan, error) {
	p := &plan{key: r.path}
	switch {
	case r.path == "/" && method != http.MethodPost:
		return nil, newError(codeRootReadOnly, "/", s.header.Revision)
	case method == http.MethodDelete:
		return p, p.delete(r, s, now)
	case method == http.MethodPost:
		return p, p.inOrder(r, s, lease)
	case r.prevExist != nil && !*r.prevExist:
		p.kind = machine.OriginCreate
		return p, p.create(r, s, lease)
	case r.prevValue != "" || r.prevIndex != 0:
		p.kind = machine.OriginSwap
		return p, p.swap(r, s, lease)
	case r.prevExist != nil:
		p.kind = machine.OriginUpdate
		return p, p.update(r, s, lease, now)
	}
	p.kind = machine.OriginSet
	return p, p.set(r, s, lease)
}

func (p *plan) set(r *request, s *pathState, lease int64) error {
	if e := s.blocked(); e != nil {
		return e
	}
	if s.target.isDir() {
		return newError(codeNotFile, p.key, s.header.Revision)
	}
	p.guardAncestors(s)
	p.guard(noneBelow(p.key))
	if r.refresh {
		if s.target.file == nil {
			return s.missing()
		}
		p.guard(exists(p.key))
	}
	p.write(r, lease)
	return nil
}

func (p *plan) create(r *request, s *pathState, lease int64) error {
	if e := s.blocked(); e != nil {
		return e
	}
	if s.target.isDir() || s.target.isFile() {
		return newError(codeExists, p.key, s.header.Revision)
	}
	p.guardAncestors(s)
	p.guard(noneBelow(p.key), absent(p.key))
	p.write(r, lease)
	return nil
}

// inOrder plans the creation of an in-order key. The key is named after the index that the write
// will have if no other write comes first. The name is always greater than earlier in-order names
// in the directory.
func (p *plan) inOrder(r *request, s *pathState, lease int64) error {
	if e := s.blocked(); e != nil {
		return e
	}
	if s.target.isFile() {
		return newError(codeNotDir, p.key, s.header.Revision)
	}
	p.guardAncestors(s)
	if !s.target.isDir() {
		p.guard(absent(p.key))
	}
	younger := &pb.Compare{
		Key: []byte(dirKey(p.key)), RangeEnd: []byte(dirEnd(p.key)), Result: pb.Compare_LESS,
		Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: s.header.Revision + 1},
	}
	p.kind = machine.OriginCreate
	p.key = dirKey(p.key) + fmt.Sprintf("%020d", s.header.Revision+1)
	p.guard(younger, absent(p.key), noneBelow(p.key))
	p.write(r, lease)
	return nil
}

func (p *plan) update(r *request, s *pathState, lease int64, now time.Time) error {
	if !s.target.isDir() {
		return p.swap(r, s, lease)
	}
	if r.value != "" {
		return newError(codeNotFile, p.key, s.header.Revision)
	}
	// An update of a directory can change only its TTL. The TTL needs a key to attach to, so write
	// the directory's marker key.
	p.dir, p.prev = true, s.target.node(now)
	p.guard(unchanged(s.target.oldest))
	kind := p.kind
	if r.refresh {
		kind = machine.OriginRefresh
	}
	p.put(&pb.PutRequest{Key: []byte(dirKey(p.key)), Lease: lease, PrevKv: true}, kind)
	return nil
}

// swap plans to overwrite an existing value, provided that the value meets the request's
// conditions.
func (p *plan) swap(r *request, s *pathState, lease int64) error {
	if err := p.compare(r, s); err != nil {
		return err
	}
	p.writeValue(r, lease)
	return nil
}

// compare checks the request's conditions against the current value, and adds them as guards.
func (p *plan) compare(r *request, s *pathState) error {
	switch {
	case s.target.isDir():
		return newError(codeNotFile, p.key, s.header.Revision)
	case s.target.file == nil:
		return s.missing()
	}
	p.guard(exists(p.key), noneBelow(p.key))
	var failed []string
	v := string(s.target.file.Value)
	if r.prevValue != "" {
		p.guard(&pb.Compare{Key: []byte(p.key), Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte(r.prevValue)}})
		if v != r.prevValue {
			failed = append(failed, fmt.Sprintf("[%s != %s]", r.prevValue, v))
		}
	}
	m := s.target.file.ModRevision
	if r.prevIndex != 0 {
		p.guard(&pb.Compare{Key: []byte(p.key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: int64(r.prevIndex)}})
		if uint64(m) != r.prevIndex {
			failed = append(failed, fmt.Sprintf("[%d != %d]", r.prevIndex, m))
		}
	}
	if failed != nil {
		return newError(codeCompareFailed, strings.Join(failed, " "), s.header.Revision)
	}
	return nil
}

func (p *plan) delete(r *request, s *pathState, now time.Time) error {
	p.deletes, p.kind = true, machine.OriginDelete
	if r.prevValue != "" || r.prevIndex != 0 {
		p.kind = machine.OriginDeleteIf
		if err := p.compare(r, s); err != nil {
			return err
		}
		p.remove(p.key, "", p.kind)
		p.preserveParent(p.key, p.key+"\x00")
		return nil
	}
	switch {
	case s.target.isFile():
		p.guard(exists(p.key), noneBelow(p.key))
		p.remove(p.key, "", p.kind)
		p.preserveParent(p.key, p.key+"\x00")
		return nil
	case !s.target.isDir():
		return s.missing()
	case !r.dir && !r.recursive:
		return newError(codeNotFile, p.key, s.header.Revision)
	}
	p.dir, p.prev = true, s.target.node(now)
	p.guard(unchanged(s.target.oldest))
	p.preserveParent(dirKey(p.key), dirEnd(p.key))
	whole := p.kind.WithDir(len(p.key))
	if r.recursive {
		if s.target.marker != nil {
			p.lease = s.target.marker.Lease
		}
		p.remove(dirKey(p.key), dirEnd(p.key), whole)
		return nil
	}
	if s.target.marker == nil || s.target.keys > 1 {
		return newError(codeDirNotEmpty, p.key, s.header.Revision)
	}
	p.guard(none(dirKey(p.key)+"\x00", dirEnd(p.key)))
	p.remove(dirKey(p.key), "", whole)
	return nil
}

// guardAncestors adds a condition to the plan: no parent directory of the path may have been
// replaced by a value in the meantime.
func (p *plan) guardAncestors(s *pathState) {
	for i := range s.ancestors {
		if s.ancestors[i].file == nil {
			p.guard(absent(s.ancestors[i].path))
		}
	}
}

func (p *plan) guard(c ...*pb.Compare) { p.guards = append(p.guards, c...) }

// write adds the operations that store the requested value or directory.
func (p *plan) write(r *request, lease int64) {
	if !r.dir {
		p.writeValue(r, lease)
		return
	}
	p.dir = true
	p.remove(p.key, "", p.kind) // a directory replaces a value
	p.put(&pb.PutRequest{Key: []byte(dirKey(p.key)), Lease: lease}, p.kind)
}

func (p *plan) writeValue(r *request, lease int64) {
	put := &pb.PutRequest{Key: []byte(p.key), Lease: lease, PrevKv: true}
	switch {
	case !r.refresh, p.kind == machine.OriginCreate: // a new node has no value to keep
		put.Value = []byte(r.value)
		p.put(put, p.kind)
	case p.kind == machine.OriginSet:
		put.IgnoreValue = true
		p.put(put, machine.OriginRefreshingSet)
	default:
		put.IgnoreValue = true
		p.put(put, machine.OriginRefresh)
	}
}

// put adds two operations to the plan: the put request r, and then a read of the same key.
func (p *plan) put(r *pb.PutRequest, o machine.Origin) {
	p.ops = append(p.ops,
		&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: o.MarkPut(r)}},
		&pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: r.Key}}})
}

func (p *plan) remove(key, end string, o machine.Origin) {
	r := &pb.DeleteRangeRequest{Key: []byte(key), PrevKv: end == ""}
	if end != "" {
		r.RangeEnd = []byte(end)
	}
	p.ops = append(p.ops, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: o.MarkDelete(r)}})
}

// preserveParent gives the parent directory a marker key if deleting [from, end) would empty it.
func (p *plan) preserveParent(from, end string) {
	dir := path.Dir(p.key)
	if dir == "/" {
		return
	}
	mark := &pb.PutRequest{Key: []byte(dirKey(dir))}
	p.keepParent = &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
		Compare: []*pb.Compare{none(dirKey(dir), from), none(end, dirEnd(dir))},
		// OriginRefresh hides this put from v2 watchers.
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: machine.OriginRefresh.MarkPut(mark)}}},
	}}}
}

// none returns a comparison that is true if the range [from, end) has no keys.
func none(from, end string) *pb.Compare {
	c := absent(from)
	c.RangeEnd = []byte(end)
	return c
}

func noneBelow(p string) *pb.Compare { return none(dirKey(p), dirEnd(p)) }

func absent(key string) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{}}
}

func exists(key string) *pb.Compare {
	c := absent(key)
	c.Result = pb.Compare_GREATER
	return c
}

// unchanged returns a comparison that holds unless kv has been deleted or recreated.
func unchanged(kv *mvccpb.KeyValue) *pb.Compare {
	c := absent(string(kv.Key))
	c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: kv.CreateRevision}
	return c
}
