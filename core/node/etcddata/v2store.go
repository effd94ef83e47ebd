package etcddata

import (
	"fmt"
	"path"
	"strings"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// A v2Store models etcd's v2 store and replays its log. The log holds failed requests too, so their
// conditions must be evaluated. The exported fields are etcd's JSON format.
type v2Store struct {
	Root         v2Node
	CurrentIndex uint64
	nextExpiry   time.Time // no node expires earlier
	lastSync     time.Time // the leader's time at its last search for expired nodes
	knownMembers []uint64  // the present and removed members in etcd's database
}

type v2Node struct {
	Value         string
	CreatedIndex  uint64
	ModifiedIndex uint64
	ExpireTime    time.Time
	Children      map[string]*v2Node // nil unless the node is a directory
}

// Field numbers of etcd's v2 request, which its API module no longer declares.
const (
	v2Method     = 2
	v2Path       = 3
	v2Value      = 4
	v2Dir        = 5
	v2PrevValue  = 6
	v2PrevIndex  = 7
	v2PrevExist  = 8
	v2Expiration = 9
	v2Recursive  = 12
	v2Time       = 15
	v2Refresh    = 17
)

// A message holds the fields of a protobuf message by number.
type message [v2Refresh + 1]pbwire.Field

// parseMessage returns an empty message if b is malformed.
func parseMessage(b []byte) (m message) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return message{}
		}
		if int(f.Num) < len(m) {
			m[f.Num] = f
		}
		b = rest
	}
	return m
}

func (s *v2Store) apply(e *raftpb.Entry) {
	if e.GetType() != raftpb.EntryType_EntryNormal {
		s.changeMembers(e.GetData())
		return
	}

	r := parseMessage(e.GetData())
	switch key := path.Clean(string(r[v2Path].Bytes)); string(r[v2Method].Bytes) {
	case "POST":
		r = message{v2Value: r[v2Value], v2Dir: r[v2Dir], v2Expiration: r[v2Expiration]} // no conditions
		s.put(fmt.Sprintf("%s/%020d", key, s.CurrentIndex+1), &r)
	case "PUT":
		// etcd ignores the attributes that a removed member publishes.
		if path.Dir(path.Dir(key)) != v2Members || s.node(path.Dir(key)) != nil {
			s.put(key, &r)
		}
	case "DELETE":
		s.delete(key, &r)
	case "SYNC":
		if s.lastSync = time.Unix(0, int64(r[v2Time].Uint)); !s.lastSync.Before(s.nextExpiry) {
			s.nextExpiry = s.lastSync.Add(time.Hour)
			s.expire(&s.Root, s.lastSync)
		}
	}
}

// dir returns the entries of a directory, or nil if there is no such directory.
func (s *v2Store) dir(key string, create bool) map[string]*v2Node {
	dir := s.Root.Children
	for name := range strings.FieldsFuncSeq(key, func(r rune) bool { return r == '/' }) {
		if create && dir != nil && dir[name] == nil {
			dir[name] = &v2Node{CreatedIndex: s.CurrentIndex + 1, Children: map[string]*v2Node{}}
		}
		if dir[name] == nil {
			return nil
		}
		dir = dir[name].Children
	}
	return dir
}

// node returns the node at key, or nil.
func (s *v2Store) node(key string) *v2Node { return s.dir(path.Dir(key), false)[path.Base(key)] }

func (s *v2Store) put(key string, r *message) {
	old := s.node(key)
	n := &v2Node{Value: string(r[v2Value].Bytes), CreatedIndex: s.CurrentIndex + 1, ModifiedIndex: s.CurrentIndex + 1}
	update := r[v2PrevExist].Uint != 0
	create := r[v2PrevExist].Num != 0 && !update
	refresh := r[v2Refresh].Uint != 0 && !create
	switch {
	case key == v2Keys, create && old != nil, !create && !old.matches(r), old == nil && (update || refresh):
		return
	case old != nil && old.Children != nil && (!update || n.Value != ""):
		return
	case update, !create && (len(r[v2PrevValue].Bytes) > 0 || r[v2PrevIndex].Uint != 0):
		n.Children, n.CreatedIndex = old.Children, old.CreatedIndex
	case r[v2Dir].Uint != 0:
		n.Children = map[string]*v2Node{}
	}

	if refresh {
		n.Value = old.Value
	}
	if at := time.Unix(0, int64(r[v2Expiration].Uint)); at.UTC().Year() >= 2000 { // as in etcd
		n.ExpireTime = at
		s.scheduleExpiry(n)
	}
	if dir := s.dir(path.Dir(key), true); dir != nil {
		dir[path.Base(key)] = n
		s.CurrentIndex++
	}
}

func (s *v2Store) delete(key string, r *message) {
	dir := s.dir(path.Dir(key), false)
	n := dir[path.Base(key)]
	if n == nil || key == v2Keys || !n.matches(r) {
		return
	}
	if n.Children == nil || r[v2Recursive].Uint != 0 || (r[v2Dir].Uint != 0 && len(n.Children) == 0) {
		delete(dir, path.Base(key))
		s.CurrentIndex++
	}
}

// matches reports whether n, which may be nil, has the value and index that r requires.
func (n *v2Node) matches(r *message) bool {
	value, index := string(r[v2PrevValue].Bytes), r[v2PrevIndex].Uint
	if n == nil || n.Children != nil {
		return value == "" && index == 0
	}
	return (value == "" || value == n.Value) && (index == 0 || index == n.ModifiedIndex)
}

// livesAt reports whether n, which may be nil, has not expired at the given time.
func (n *v2Node) livesAt(now time.Time) bool {
	return n != nil && (n.ExpireTime.IsZero() || n.ExpireTime.After(now))
}

// countKeys returns the number of values at or below n that have not expired.
func (n *v2Node) countKeys(now time.Time) (keys int) {
	if !n.livesAt(now) {
		return 0
	}
	if n.Children == nil {
		return 1
	}
	for _, child := range n.Children {
		keys += child.countKeys(now)
	}
	return keys
}

func (s *v2Store) expire(dir *v2Node, now time.Time) {
	for name, n := range dir.Children {
		switch {
		case n == nil:
		case n.livesAt(now):
			s.scheduleExpiry(n)
			s.expire(n, now)
		default:
			s.expire(n, n.ExpireTime) // each node that expired before its directory takes an index
			delete(dir.Children, name)
			s.CurrentIndex++
		}
	}
}

func (s *v2Store) scheduleExpiry(n *v2Node) {
	if !n.ExpireTime.IsZero() && n.ExpireTime.Before(s.nextExpiry) {
		s.nextExpiry = n.ExpireTime
	}
}
