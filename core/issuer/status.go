package issuer

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// maxLagging bounds Status.Lagging.
const maxLagging = 100

// Status describes the CAs and who holds up the next phase of a rotation. It needs no quorum, but
// queries the other members. It returns [ErrNotSetUp] if the cluster has no CAs.
func (i *Issuer) Status(ctx context.Context) (enroll.Status, error) {
	return i.status(ctx, i.node.View())
}

func (i *Issuer) status(ctx context.Context, v *machine.View) (enroll.Status, error) {
	t := v.Auth.Trust()
	if t == nil {
		return enroll.Status{}, ErrNotSetUp
	}
	var q question
	if t.Phase != enroll.Steady {
		newest := t.Current
		if t.Phase == enroll.Trusting {
			newest = *t.Other
		}
		ca, err := x509.ParseCertificate(newest.Client)
		if err != nil {
			return enroll.Status{}, err
		}
		q.Issuer = ca.RawSubject
	}
	answers := i.askAll(ctx, v, q)
	lagging := slices.Concat(laggingMembers(v, answers), laggingIdentities(v), laggingConnections(t.Phase, answers))
	return enroll.Status{
		Trust: *t, Lagging: lagging[:min(len(lagging), maxLagging)], LaggingTotal: len(lagging), Exposed: Exposed(v),
	}, nil
}

// Exposed returns the names of the removed members that may still have the keys of a trusted CA.
func Exposed(v *machine.View) (names []string) {
	if t := v.Auth.Trust(); t != nil {
		for _, a := range t.Trusted() {
			names = append(names, a.Exposed...)
		}
	}
	for _, id := range removedMembers(v) {
		if !wasRenamed(v, id) {
			names = append(names, id.Name)
		}
	}
	return sortedSet(names)
}

func laggingMembers(v *machine.View, answers []*answer) (lagging []enroll.Laggard) {
	add := func(name, reason string) {
		lagging = append(lagging, enroll.Laggard{User: enroll.User(enroll.Member, name), Reason: reason, Member: true})
	}
	for _, a := range answers {
		if reason := whyMemberLags(v, a); reason != "" {
			add(a.member.Name, reason)
		}
	}
	for _, m := range v.Members {
		if !m.Started() {
			add(fmt.Sprintf("%x", m.ID), fmt.Sprintf("was added but has not started: start it, or run 'muster ctl member remove %x'", m.ID))
		}
	}
	// An identity outside the cluster holds the current keys, and its token still yields new ones.
	for _, id := range memberIdentities(v) {
		if wasRemoved(v, id) {
			add(id.Name, "was removed, and is about to be revoked")
		} else if !inCluster(v, id.Name) && !mayBeStarting(v, id) {
			add(id.Name, fmt.Sprintf("has enrolled but not joined: start it, or run 'muster ctl identity revoke %s'", id.User()))
		}
	}
	return lagging
}

// whyMemberLags returns why the member that was asked for a is not ready, or "" if it is.
func whyMemberLags(v *machine.View, a *answer) string {
	id := v.Auth.Identity(enroll.User(enroll.Member, a.member.Name))
	switch {
	case a.err != nil:
		return fmt.Sprintf("does not answer (%v): start it, or remove it with 'muster ctl member remove'", a.err)
	case a.Unauthenticated:
		return "does not authenticate its peers: " + peerRemedy
	case a.ManualFiles:
		return "uses manually issued certificate files: restart it without --cert-file, --peer-cert-file and their key and CA flags"
	case a.Problem != "":
		return a.Problem
	case id == nil || id.Revoked != 0 || min(id.Generation, a.Generation) < generation(v):
		// The report alone is not enough: after a restore, it describes another disk.
		return notStored
	}
	return ""
}

const notStored = "has not stored the latest CAs yet"

func laggingIdentities(v *machine.View) (lagging []enroll.Laggard) {
	for _, id := range v.Auth.Identities() {
		if id.Kind != enroll.Member && id.IsActive() && id.Generation < generation(v) {
			lagging = append(lagging, enroll.Laggard{User: id.User(), Reason: notStored})
		}
	}
	return lagging
}

// laggingConnections returns the clients with manually issued certificates. They hold up both
// steps: members present the new CA after the first, and reject the old one after the second.
func laggingConnections(phase enroll.Phase, answers []*answer) (lagging []enroll.Laggard) {
	reason := "is connected with a manually issued certificate of the old CA: enroll it, or disconnect it"
	if phase == enroll.Trusting {
		reason = "is connected with a manually issued certificate, and cannot reconnect after this step without the new CA: " +
			"enroll it, or give it the new CA and pass --skip-lagging (its certificate works only until the rotation ends)"
	}
	var names []string
	for _, a := range answers {
		names = append(names, a.ManualClients...)
	}
	for _, name := range sortedSet(names) {
		lagging = append(lagging, enroll.Laggard{User: name, Reason: reason})
	}
	return lagging
}
