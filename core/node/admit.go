package node

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
)

// Admit takes a member in that is to join by itself, or notes that one runs which was added. It may be
// asked again, and of several at once.
func (p *peerHandler) Admit(ctx context.Context, urls []string, request []byte) []byte {
	n := (*Node)(p)
	var a join.Application
	err := json.Unmarshal(request, &a)
	switch {
	case err != nil:
	case a.Claim != 0:
		return n.Claimed(request)
	default:
		err = n.admit(ctx, urls, a)
	}
	if err != nil {
		n.cfg.Logger.Debug("a member that wants to join has to wait", "peer-urls", urls, "error", err)
	}
	return join.Answer(err, join.ErrNameTaken, join.ErrOtherName, join.ErrNotAdmitted, join.ErrTakenBack)
}

// Claimed answers a host that claims to be a member that was added.
func (m *Member) Claimed(request []byte) []byte {
	return m.claims.Answer(request, m.View().Members, func(id uint64) bool { return m.Standing(id) == transport.Removed })
}

// maxAdmissionSteps is how often the members may change under one admission.
const maxAdmissionSteps = 8

func (n *Node) admit(ctx context.Context, urls []string, a join.Application) error {
	if !n.cfg.Admits {
		return join.ErrNotAdmitted
	}
	if a.Name == "" || len(urls) == 0 {
		return errors.New("a member that joins says its name and its peer URLs")
	}
	ctx, cancel := context.WithTimeout(ctx, 2*n.cfg.RequestTimeout)
	defer cancel()
	for range maxAdmissionSteps {
		if err := n.ReadBarrier(ctx); err != nil {
			return err
		}
		c, done, err := join.Admission(n.View(), a.Name, urls, a.Visitor)
		if done || err != nil {
			return err
		}
		if err := join.Visited(ctx, n.cfg.Ask, urls, a.Visitor); err != nil { // after what was decided: see joining.Admission
			return err
		}
		_, err = n.changeMembers(ctx, c)
		n.cfg.Logger.Info("taking a member in", "name", a.Name, "peer-urls", urls, "change", string(c.Op), "member-id", formatID(c.Member.ID), "error", err)
		if c.Op == membership.AddLearner && errors.Is(err, membership.ErrIDRemoved) {
			return join.ErrTakenBack
		}
		if err != nil && !overtaken(err) {
			return err
		}
	}
	return ErrChangeUnderWay
}

// overtaken tells that somebody else has changed the members meanwhile: it is looked again.
func overtaken(err error) bool {
	for _, e := range []error{membership.ErrIDExists, membership.ErrIDRemoved, membership.ErrIDNotFound, membership.ErrPeerURLExists} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}
