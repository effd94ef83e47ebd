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

// plan is a write that a scene allows, with all that must still hold when it is carried out.
type plan struct {
	kind   machine.Origin
	guards []*pb.Compare
	ops    []*pb.RequestOp
	key    string        // the node's path
	dir    bool          // a directory is written or deleted
	gone   bool          // the node is deleted
	prev   *Node         // the directory that there was
	stay   *pb.RequestOp // keeps the directory that the node is in: see leave
	lease  int64         // that of a directory which goes with all that is in it
}

// decide says what a request does to a scene. It is a pure function: now is for what is said of expirations.
func decide(method string, r *request, s *scene, lease int64, now time.Time) (*plan, error) {
	p := &plan{key: r.path}
	switch {
	case r.path == "/" && method != http.MethodPost:
		return nil, refusal(codeRootReadOnly, "/", s.at.Revision)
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

func (p *plan) set(r *request, s *scene, lease int64) error {
	if e := s.blocked(); e != nil {
		return e
	}
	if s.own.isDir() {
		return refusal(codeNotFile, p.key, s.at.Revision)
	}
	p.passable(s)
	p.guard(noneBelow(p.key))
	if r.refresh {
		if s.own.file == nil {
			return s.missing()
		}
		p.guard(exists(p.key))
	}
	p.write(r, lease)
	return nil
}

func (p *plan) create(r *request, s *scene, lease int64) error {
	if e := s.blocked(); e != nil {
		return e
	}
	if s.own.isDir() || s.own.isFile() {
		return refusal(codeExists, p.key, s.at.Revision)
	}
	p.passable(s)
	p.guard(noneBelow(p.key), absent(p.key))
	p.write(r, lease)
	return nil
}

// inOrder creates a node whose name is the index that the write will have if no other comes before
// it; in any case it is greater than all the names in the directory that were given so.
func (p *plan) inOrder(r *request, s *scene, lease int64) error {
	if e := s.blocked(); e != nil {
		return e
	}
	if s.own.isFile() {
		return refusal(codeNotDir, p.key, s.at.Revision)
	}
	p.passable(s)
	if !s.own.isDir() {
		p.guard(absent(p.key))
	}
	younger := &pb.Compare{
		Key: []byte(dirKey(p.key)), RangeEnd: []byte(belowEnd(p.key)), Result: pb.Compare_LESS,
		Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: s.at.Revision + 1},
	}
	p.kind = machine.OriginCreate
	p.key = dirKey(p.key) + fmt.Sprintf("%020d", s.at.Revision+1)
	p.guard(younger, absent(p.key), noneBelow(p.key))
	p.write(r, lease)
	return nil
}

func (p *plan) update(r *request, s *scene, lease int64, now time.Time) error {
	if !s.own.isDir() {
		return p.swap(r, s, lease)
	}
	if r.value != "" {
		return refusal(codeNotFile, p.key, s.at.Revision)
	}
	// A directory has nothing to change but its TTL, for which it needs a key of its own.
	p.dir, p.prev = true, s.own.node(now)
	p.guard(unchanged(s.own.old))
	kind := p.kind
	if r.refresh {
		kind = machine.OriginRefresh
	}
	p.put(&pb.PutRequest{Key: []byte(dirKey(p.key)), Lease: lease, PrevKv: true}, kind)
	return nil
}

// swap writes a value where one is, and where it is as the request says.
func (p *plan) swap(r *request, s *scene, lease int64) error {
	if err := p.compare(r, s); err != nil {
		return err
	}
	p.writeValue(r, lease)
	return nil
}

// compare holds the request's conditions against the value that is there.
func (p *plan) compare(r *request, s *scene) error {
	switch {
	case s.own.isDir():
		return refusal(codeNotFile, p.key, s.at.Revision)
	case s.own.file == nil:
		return s.missing()
	}
	p.guard(exists(p.key), noneBelow(p.key))
	var failed []string
	if v := string(s.own.file.Value); r.prevValue != "" {
		p.guard(&pb.Compare{Key: []byte(p.key), Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte(r.prevValue)}})
		if v != r.prevValue {
			failed = append(failed, fmt.Sprintf("[%s != %s]", r.prevValue, v))
		}
	}
	if m := s.own.file.ModRevision; r.prevIndex != 0 {
		p.guard(&pb.Compare{Key: []byte(p.key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: int64(r.prevIndex)}})
		if uint64(m) != r.prevIndex {
			failed = append(failed, fmt.Sprintf("[%d != %d]", r.prevIndex, m))
		}
	}
	if failed != nil {
		return refusal(codeCompareFailed, strings.Join(failed, " "), s.at.Revision)
	}
	return nil
}

func (p *plan) delete(r *request, s *scene, now time.Time) error {
	p.gone, p.kind = true, machine.OriginDelete
	if r.prevValue != "" || r.prevIndex != 0 {
		p.kind = machine.OriginDeleteIf
		if err := p.compare(r, s); err != nil {
			return err
		}
		p.remove(p.key, "", p.kind)
		p.leave(p.key, p.key+"\x00")
		return nil
	}
	switch {
	case s.own.isFile():
		p.guard(exists(p.key), noneBelow(p.key))
		p.remove(p.key, "", p.kind)
		p.leave(p.key, p.key+"\x00")
		return nil
	case !s.own.isDir():
		return s.missing()
	case !r.dir && !r.recursive:
		return refusal(codeNotFile, p.key, s.at.Revision)
	}
	p.dir, p.prev = true, s.own.node(now)
	p.guard(unchanged(s.own.old))
	p.leave(dirKey(p.key), belowEnd(p.key))
	whole := p.kind.WithDir(len(p.key))
	if r.recursive {
		if s.own.mark != nil {
			p.lease = s.own.mark.Lease
		}
		p.remove(dirKey(p.key), belowEnd(p.key), whole)
		return nil
	}
	if s.own.mark == nil || s.own.keys > 1 {
		return refusal(codeDirNotEmpty, p.key, s.at.Revision)
	}
	p.guard(none(dirKey(p.key)+"\x00", belowEnd(p.key)))
	p.remove(dirKey(p.key), "", whole)
	return nil
}

// passable guards the way to the node: where no value was, none may have come.
func (p *plan) passable(s *scene) {
	for i := range s.way {
		if s.way[i].file == nil {
			p.guard(absent(s.way[i].path))
		}
	}
}

func (p *plan) guard(c ...*pb.Compare) { p.guards = append(p.guards, c...) }

// write has the node be what the request says.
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
	case !r.refresh, p.kind == machine.OriginCreate: // where nothing is, nothing can be kept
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

// put writes a key and reads what has come of it.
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

// leave has the directory that the node lies in stay when nothing else is in it: it gets a key of its own then. from and end are the
// keys that go.
func (p *plan) leave(from, end string) {
	dir := path.Dir(p.key)
	if dir == "/" {
		return
	}
	mark := &pb.PutRequest{Key: []byte(dirKey(dir))}
	p.stay = &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
		Compare: []*pb.Compare{none(dirKey(dir), from), none(end, belowEnd(dir))},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: machine.OriginRefresh.MarkPut(mark)}}}, // nobody is told
	}}}
}

// none holds if there is no key from one on and before the other.
func none(from, end string) *pb.Compare {
	c := absent(from)
	c.RangeEnd = []byte(end)
	return c
}

func noneBelow(p string) *pb.Compare { return none(dirKey(p), belowEnd(p)) }

func absent(key string) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{}}
}

func exists(key string) *pb.Compare {
	c := absent(key)
	c.Result = pb.Compare_GREATER
	return c
}

// unchanged holds while the key leads the life that it led.
func unchanged(kv *mvccpb.KeyValue) *pb.Compare {
	c := absent(string(kv.Key))
	c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: kv.CreateRevision}
	return c
}
