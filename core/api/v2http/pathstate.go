package v2http

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A pathState is the state of a path and its ancestors at one revision.
type pathState struct {
	header    *pb.ResponseHeader
	ancestors []pathEntry // from the top down, excluding the root
	path      string
	target    pathEntry
	// restricted is set if the caller lacks permission to read some of the keys that describe the
	// path. In that case, the path's value was read as the caller, but the directory structure was
	// read with the server's permissions. Error responses can reveal that structure.
	restricted bool
}

// A pathEntry is the state of one path within a pathState.
type pathEntry struct {
	path   string
	file   *mvccpb.KeyValue // the key at the path; read without its value for ancestors
	marker *mvccpb.KeyValue // the directory's marker key; not read for ancestors
	// oldest is the oldest key in the directory, read without its value. If the entry describes an
	// ancestor of the requested path, this may be any key in the directory.
	oldest *mvccpb.KeyValue
	keys   int64 // number of keys in the directory, including the marker
}

// isDir reports whether the path is a directory. A directory hides a value with the same path.
func (s *pathEntry) isDir() bool { return s.path == "/" || s.oldest != nil }

func (s *pathEntry) isFile() bool { return s.file != nil && !s.isDir() }

// node returns the entry's node, without children.
func (s *pathEntry) node(now time.Time) *Node {
	if s.isFile() {
		return fileNode(s.file, now)
	}
	n := &Node{Key: s.path, Dir: true, Created: s.oldest.CreateRevision, Modified: s.oldest.CreateRevision}
	if s.marker != nil {
		n.Modified = s.marker.ModRevision
		n.setExpiration(s.marker.Lease, now)
	}
	return n
}

// pathStateOps returns the reads whose results parsePathState expects.
func pathStateOps(p string, stale bool) []*pb.RequestOp {
	var ops []*pb.RequestOp
	read := func(r *pb.RangeRequest) {
		r.Serializable = stale
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}})
	}
	below := func(p string) *pb.RangeRequest {
		return &pb.RangeRequest{Key: []byte(dirKey(p)), RangeEnd: []byte(dirEnd(p)), Limit: 1, KeysOnly: true}
	}
	for _, dir := range ancestors(p) {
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

// parsePathState builds a pathState from the results of pathStateOps.
func parsePathState(p string, r *pb.TxnResponse) *pathState {
	s := &pathState{header: r.Header, path: p, target: pathEntry{path: p}}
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
	for _, dir := range ancestors(p) {
		s.ancestors = append(s.ancestors, pathEntry{path: dir, file: next(), oldest: next()})
	}
	s.target.file, s.target.marker, s.target.oldest = next(), next(), next()
	s.target.keys = count
	return s
}

// blocked returns an error if an ancestor of the path is a value.
func (s *pathState) blocked() *Error {
	for i := range s.ancestors {
		if s.ancestors[i].isFile() {
			return newError(codeNotDir, s.ancestors[i].path, s.header.Revision)
		}
	}
	return nil
}

// missing returns the error for a path that does not exist, naming its first missing segment.
func (s *pathState) missing() *Error {
	if e := s.blocked(); e != nil {
		return e
	}
	for i := range s.ancestors {
		if !s.ancestors[i].isDir() {
			return newError(codeNotFound, s.ancestors[i].path, s.header.Revision)
		}
	}
	return newError(codeNotFound, s.path, s.header.Revision)
}
