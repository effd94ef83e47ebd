package membership

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/termescape"
)

// InitialMembers derives the initial members, their IDs and the cluster ID from --initial-cluster
// as etcd does, so that all members agree without communicating. The result self is the ID of the
// member with the given name.
func InitialMembers(cluster map[string][]string, token, name string) (_ []Member, self, clusterID uint64, _ error) {
	var members []Member
	var ids []uint64
	for _, n := range slices.Sorted(maps.Keys(cluster)) {
		urls := slices.Sorted(slices.Values(cluster[n]))
		m := Member{ID: MemberID(urls, token, 0), Name: n, PeerURLs: urls}
		if n == name {
			self = m.ID
		}
		m.Name = "" // each member publishes its own name once it is running
		members = append(members, m)
		ids = append(ids, m.ID)
	}
	if self == 0 {
		return nil, 0, 0, fmt.Errorf("member name %q is not in --initial-cluster: add it, or correct --name", name)
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	slices.Sort(ids)
	if len(slices.Compact(slices.Clone(ids))) != len(ids) {
		return nil, 0, 0, errors.New("two members of --initial-cluster have the same peer URLs")
	}
	return members, self, ClusterID(ids), nil
}

// ReplacementHint returns instructions for replacing a member. The commands in them can be run
// without editing.
func ReplacementHint(members []Member, id uint64, name string) string {
	var self Member
	// Collect the client URLs of the other voters. The member being replaced cannot serve requests.
	var others []string
	for _, m := range members {
		switch {
		case m.ID == id:
			self = m
		case !m.IsLearner:
			others = append(others, m.ClientURLs...)
		}
	}
	ctl, flags := "muster ctl", "--peer-urls="+termescape.ShellWord(strings.Join(self.PeerURLs, ","))
	if len(others) > 0 {
		ctl += " --endpoints=" + termescape.ShellWord(strings.Join(others, ","))
	}
	if self.IsLearner {
		flags += " --learner"
	}
	return fmt.Sprintf("to replace the member, run `%s member remove %s`, then `%s member add %s`, "+
		"and start it with an empty --data-dir and --initial-cluster-state=existing",
		ctl, FormatID(id), ctl, termescape.WithFlags(termescape.ShellArgs(name), flags))
}
