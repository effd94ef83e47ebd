package ctl

import (
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/termescape"
)

// changedMembers is implemented by the responses to all membership changes.
type changedMembers interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
	GetMembers() []*pb.Member
}

// memberAdded is the result of "member add". The "simple" format includes the environment variables
// for starting the new member.
type memberAdded struct {
	*pb.MemberAddResponse
	name, peerURLs string
}

func (r memberAdded) simple(t *text) {
	as := " "
	if r.GetMember().GetIsLearner() {
		as = " as learner "
	}
	t.printf("Member %16x added%sto cluster %16x\n", r.GetMember().GetID(), as, r.GetHeader().GetClusterId())
	t.printf("\nETCD_NAME=%q\nETCD_INITIAL_CLUSTER=%q\n", r.name, r.initialCluster())
	t.printf("ETCD_INITIAL_ADVERTISE_PEER_URLS=%q\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n", r.peerURLs)
}

func (r memberAdded) initialCluster() string {
	var cluster []string
	for _, m := range r.GetMembers() {
		for _, u := range m.GetPeerURLs() {
			name := m.GetName()
			if m.GetID() == r.GetMember().GetID() {
				name = r.name
			}
			cluster = append(cluster, name+"="+u)
		}
	}
	return strings.Join(cluster, ",")
}

// stopsWrites reports whether the voters that have ever started are too few for a quorum.
func (r memberAdded) stopsWrites() bool {
	voters, started := 0, 0
	for _, m := range r.GetMembers() {
		if m.GetIsLearner() {
			continue
		}
		voters++
		if m.GetName() != "" {
			started++
		}
	}
	return !r.GetMember().GetIsLearner() && started <= voters/2
}

// advice returns a warning if the cluster had only one member before the addition, and otherwise
// "". The warning says that the original member needs new flags: if it lost its data, its current
// flags would make it bootstrap a new cluster.
func (r memberAdded) advice() string {
	if len(r.GetMembers()) != 2 {
		return ""
	}
	i := slices.IndexFunc(r.GetMembers(), func(m *pb.Member) bool { return m.GetID() != r.GetMember().GetID() })
	if i < 0 || r.GetMembers()[i].GetName() == "" {
		return ""
	}
	return termescape.Sprintf(`Note: the command that starts %[1]s is out of date: if the member lost its data, that command would bootstrap a new cluster. From now on, start the member with
  --name=%[1]s --initial-cluster=%[2]s --initial-cluster-state=existing
and keep its other flags unchanged.
`, r.GetMembers()[i].GetName(), r.initialCluster())
}

func (r memberAdded) fields(t *text) {
	memberList(r.MemberAddResponse).fields(t)
}

func (r memberAdded) json(hex bool) any {
	if !hex {
		return r.MemberAddResponse
	}
	return struct {
		Header  any `json:"header"`
		Member  any `json:"member"`
		Members any `json:"members"`
	}{hexHeader(r.GetHeader()), hexMember(r.GetMember()), hexMembers(r.GetMembers())}
}

// memberChanged is the result of removing, updating or promoting a member.
type memberChanged struct {
	changedMembers
	id   uint64
	done string
}

func (r memberChanged) simple(t *text) {
	t.printf("Member %16x %s cluster %16x\n", r.id, r.done, r.GetHeader().GetClusterId())
}
func (r memberChanged) fields(t *text) { memberList(r.changedMembers).fields(t) }
func (r memberChanged) json(hex bool) any {
	if !hex {
		return r.changedMembers
	}
	return memberList(r.changedMembers).json(true)
}

func memberList(r changedMembers) membersResult {
	return membersResult{&pb.MemberListResponse{Header: r.GetHeader(), Members: r.GetMembers()}}
}

// leaderMoved is the result of move-leader.
type leaderMoved struct{ from, to uint64 }

func (r leaderMoved) simple(t *text) {
	t.printf("Leadership transferred from %x to %x\n", r.from, r.to)
}
func (r leaderMoved) fields(t *text) { t.printf("\"From\" : %d\n\"To\" : %d\n", r.from, r.to) }
func (r leaderMoved) json(hex bool) any {
	if hex {
		return map[string]string{"from": fmt.Sprintf("%x", r.from), "to": fmt.Sprintf("%x", r.to)}
	}
	return map[string]uint64{"from": r.from, "to": r.to}
}

type endpointHash struct {
	Endpoint string
	HashKV   *pb.HashKVResponse
}

type hashResult []endpointHash

func (r hashResult) simple(t *text) { t.rows(r) }

func (r hashResult) fields(t *text) {
	for _, e := range r {
		t.header(e.HashKV.GetHeader())
		t.printf("\"Endpoint\" : %q\n\"Hash\" : %d\n\"HashRevision\" : %d\n\n", e.Endpoint, e.HashKV.GetHash(), e.HashKV.GetHashRevision())
	}
}

func (r hashResult) table() (header []string, rows [][]string) {
	for _, e := range r {
		rows = append(rows, []string{e.Endpoint, fmt.Sprint(e.HashKV.GetHash()), fmt.Sprint(e.HashKV.GetHashRevision())})
	}
	return []string{"endpoint", "hash", "hash_revision"}, rows
}
