package node

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
)

// Info extends Member.Info with what the members need to tell whether one of them is dead.
func (p *peerHandler) Info() ([]byte, error) {
	info, err := (*Node)(p).describeContacts(p.ctx)
	if err != nil {
		return nil, err
	}
	return json.Marshal(info)
}

func (n *Node) describeContacts(ctx context.Context) (join.Info, error) {
	info, err := n.describe()
	if err != nil || n.Leader() != n.Member.ID {
		return info, err
	}
	var heard []uint64
	err = n.runOnLoop(ctx, func(s *Stepper) {
		for _, m := range n.Members() {
			if !s.contacts.isSilent(m.ID) {
				heard = append(heard, m.ID)
			}
		}
	})
	if err == nil {
		info.Heard = heard
	}
	return info, err
}

// checkDead returns nil if the member old may be replaced by a joiner of the same name: it does not
// respond to this member, and the leader has not heard from it for some time.
//
// The removal of such a member costs no quorum, because the member does not contribute to one.
func (n *Node) checkDead(ctx context.Context, old membership.Member) error {
	own, err := n.describeContacts(ctx)
	if err != nil {
		return err
	}
	leader, _ := n.findMember(n.Leader())
	var peers []join.Peer
	for _, m := range []membership.Member{old, leader} {
		if m.ID != n.Member.ID {
			peers = append(peers, join.Peer{Name: m.Name, URLs: m.PeerURLs})
		}
	}
	infos, _ := join.FetchAll(ctx, n.cfg.joinConfig(), peers)
	infos = append(infos, own)
	switch {
	case slices.ContainsFunc(infos, func(i join.Info) bool { return i.Self == old.ID && i.ClusterID == own.ClusterID || i.Start != "" }):
		return &join.NameTakenError{Member: old}
	case leader.ID == 0 || !slices.ContainsFunc(infos, func(i join.Info) bool { return i.Self == leader.ID }):
		return ErrNoLeader
	case slices.ContainsFunc(infos, func(i join.Info) bool { return slices.Contains(i.Heard, old.ID) }):
		return fmt.Errorf("the old member %s (%s) may still be running, and is replaced once it has been silent for %v", old.Name, formatID(old.ID), n.cfg.HealthInterval)
	}
	return nil
}
