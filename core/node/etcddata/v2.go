package etcddata

import (
	"encoding/json"
	"hash/crc32"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Directories of the v2 store. etcd's membership records are in /0.
const (
	v2Keys  = "/1"
	v2Users = "/2/users"
	v2Roles = "/2/roles"
)

// V2 describes what clients had in etcd's v2 store when it stopped. Empty directories do not count.
type V2 struct {
	Keys, Users, Roles int
	Top                []string // the top-level keys and directories
	Hidden             []string // the keys and directories that etcd's listings omit
	Err                error    // why the description may be incomplete
}

// readV2 describes the v2 store, which etcd keeps in its newest .snap file and the log after it.
func readV2(fs vfs.FS, member string) V2 {
	s, index := loadV2(fs, filepath.Join(member, "snap"))
	entries, err := readEtcdLog(fs, filepath.Join(member, "wal"), index)
	for _, e := range entries {
		s.apply(e)
	}

	v := V2{Users: len(s.dir(v2Users, false)), Roles: len(s.dir(v2Roles, false)), Err: err}
	v.addKeys("", s.dir(v2Keys, false))
	return v
}

func (v *V2) addKeys(parent string, dir map[string]*v2Node) {
	for _, name := range slices.Sorted(maps.Keys(dir)) {
		key, before := parent+"/"+name, v.Keys
		if n := dir[name]; n != nil && n.Children != nil {
			v.addKeys(key, n.Children)
		} else {
			v.Keys++
		}

		if v.Keys > before && parent == "" {
			v.Top = append(v.Top, key)
		}
		if v.Keys > before && strings.HasPrefix(name, "_") {
			v.Hidden = append(v.Hidden, key)
		}
	}
}

// loadV2 returns the store in the newest readable .snap file, and its log index. Like etcd, it
// skips other files. If one of those was needed, the log does not reach back to that index.
func loadV2(fs vfs.FS, dir string) (*v2Store, uint64) {
	names, _ := fs.ReadDir(dir)
	slices.Sort(names)
	for _, name := range slices.Backward(names) {
		if !strings.HasSuffix(name, ".snap") {
			continue
		}
		b, _ := datadir.ReadFile(fs, filepath.Join(dir, name))
		file, snap, s := parseMessage(b), &raftpb.Snapshot{}, &v2Store{}
		sum, data := uint32(file[1].Uint), file[2].Bytes
		if sum == crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)) &&
			proto.Unmarshal(data, snap) == nil && json.Unmarshal(snap.GetData(), s) == nil {
			return s, snap.GetMetadata().GetIndex()
		}
	}
	return &v2Store{Root: v2Node{Children: map[string]*v2Node{}}}, 0
}
