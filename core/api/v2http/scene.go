package v2http

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// scene is what there is at a path and on the way to it, at one revision.
type scene struct {
	at   *pb.ResponseHeader
	way  []spot // the directories above the path, from the top
	path string
	own  spot
	// closed is set if the caller may not read all this. He was shown the value, if he may read that, and
	// the program itself found out what is a directory: that much is told by refusals.
	closed bool
}

// spot is one path of a scene.
type spot struct {
	path string
	file *mvccpb.KeyValue // its value; above the path without the value itself
	mark *mvccpb.KeyValue // an explicit directory's own key; looked for at the path alone
	old  *mvccpb.KeyValue // the oldest key in the directory, without its value; above the path any
	keys int64            // how many keys there are in the directory, its own included
}

// isDir tells whether there is a directory. Where a value has the same path, it is not to be seen.
func (s *spot) isDir() bool { return s.path == "/" || s.old != nil }

func (s *spot) isFile() bool { return s.file != nil && !s.isDir() }

// node is the spot's own node without what lies in it.
func (s *spot) node(now time.Time) *Node {
	if s.isFile() {
		return fileNode(s.file, now)
	}
	n := &Node{Key: s.path, Dir: true, Created: s.old.CreateRevision, Modified: s.old.CreateRevision}
	if s.mark != nil {
		n.Modified = s.mark.ModRevision
		n.expire(s.mark.Lease, now)
	}
	return n
}

// look lists the reads that readScene makes a scene of.
func look(p string, stale bool) []*pb.RequestOp {
	var ops []*pb.RequestOp
	read := func(r *pb.RangeRequest) {
		r.Serializable = stale
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}})
	}
	below := func(p string) *pb.RangeRequest {
		return &pb.RangeRequest{Key: []byte(dirKey(p)), RangeEnd: []byte(belowEnd(p)), Limit: 1, KeysOnly: true}
	}
	for _, dir := range above(p) {
		read(&pb.RangeRequest{Key: []byte(dir), KeysOnly: true})
		read(below(dir))
	}
	read(&pb.RangeRequest{Key: []byte(p)})
	read(&pb.RangeRequest{Key: []byte(dirKey(p))})
	oldest := below(p)
	oldest.SortTarget, oldest.SortOrder = pb.RangeRequest_CREATE, pb.RangeRequest_ASCEND
	read(oldest)
	return ops
}

// readScene takes what the reads of look gave.
func readScene(p string, r *pb.TxnResponse) *scene {
	s := &scene{at: r.Header, path: p, own: spot{path: p}}
	rest := r.Responses
	var count int64
	next := func() *mvccpb.KeyValue {
		kvs := rest[0].GetResponseRange().GetKvs()
		count = rest[0].GetResponseRange().GetCount()
		rest = rest[1:]
		if len(kvs) == 0 {
			return nil
		}
		return kvs[0]
	}
	for _, dir := range above(p) {
		s.way = append(s.way, spot{path: dir, file: next(), old: next()})
	}
	s.own.file, s.own.mark, s.own.old = next(), next(), next()
	s.own.keys = count
	return s
}

// blocked is the refusal of a path that leads through a value.
func (s *scene) blocked() *Error {
	for i := range s.way {
		if s.way[i].isFile() {
			return refusal(codeNotDir, s.way[i].path, s.at.Revision)
		}
	}
	return nil
}

// missing is the refusal of a path where nothing is: it names the first part of it that there isn't.
func (s *scene) missing() *Error {
	if e := s.blocked(); e != nil {
		return e
	}
	for i := range s.way {
		if !s.way[i].isDir() {
			return refusal(codeNotFound, s.way[i].path, s.at.Revision)
		}
	}
	return refusal(codeNotFound, s.path, s.at.Revision)
}
