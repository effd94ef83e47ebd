package etcddata

import (
	"encoding/json"
	"hash/crc32"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Paths in the v2 store.
const (
	v2Keys        = "/1"
	v2Users       = "/2/users"
	v2Roles       = "/2/roles"
	v2AuthEnabled = "/2/enabled"
)

// V2 describes what clients had in etcd's v2 store. Its users and roles are never imported.
type V2 struct {
	Keys, Users, Roles int
	// EmptyShared lists the top-level directories that were left out because only v3 has keys there.
	EmptyShared []string
	Err         error // why the description may be incomplete
}

// readV2 returns the v2 store, which etcd keeps in its newest .snap file and the log after it. With
// an error, the store is incomplete. v3 is the state of etcd's database.
func readV2(fs vfs.FS, member string, v3 *machine.View) (*v2Store, error) {
	s, index := loadV2(fs, filepath.Join(member, "snap"))
	s.knownMembers = slices.Clone(v3.RemovedMembers)
	for _, m := range v3.Members {
		s.knownMembers = append(s.knownMembers, m.ID)
	}

	entries, err := readEtcdLog(fs, filepath.Join(member, "wal"), index)
	for _, e := range entries {
		s.apply(e)
	}
	return s, err
}

// carryV2 describes the v2 store in the etcd directory dir, and imports it unless opts.SkipV2 is set.
func carryV2(m *machine.Machine, cfg *restore.Config, dir string, opts Options) (V2, error) {
	s, err := readV2(cfg.FS, filepath.Join(dir, "member"), m.Publish())
	now := time.Now()
	if len(cfg.InitialCluster) > 1 && !s.lastSync.IsZero() {
		now = s.lastSync // each initial member must derive the same state from the same directory
	}

	v := V2{
		Keys: s.node(v2Keys).countKeys(now), Err: err,
		Users: len(s.dir(v2Users, false)), Roles: len(s.dir(v2Roles, false)),
	}
	if opts.SkipV2 {
		return v, nil
	}
	err = importV2(m, s, now, &v)
	return v, err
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
