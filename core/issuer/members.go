package issuer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// recheckInterval bounds the time between checks of the member's files. A check notices a changed
// clock or a deleted file.
const recheckInterval = time.Minute

// keepCertificates renews the member's certificates until ctx ends.
func (i *Issuer) keepCertificates(ctx context.Context) {
	backoff := retry.Jittered(time.Second, recheckInterval)
	for {
		i.mu.Lock()
		replaced := i.mu.replaced
		i.mu.Unlock()
		var again <-chan time.Time
		if i.Active() {
			if due, err := i.refreshCertificates(); err != nil {
				again = time.After(backoff.Next())
			} else {
				backoff.Reset()
				again = time.After(min(due.Sub(certclock.Now()), recheckInterval))
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-replaced:
		case <-again:
		}
	}
}

// refreshCertificates brings the member's files up to date with the keyring, and returns when they
// are due again.
func (i *Issuer) refreshCertificates() (due time.Time, err error) {
	i.files.Lock()
	defer i.files.Unlock()
	ring := i.ring.Load()
	issued, err := ring.RefreshAhead(i.cfg.Name, i.cfg.Hosts, max(i.node.ClockSkew(), 0))
	if err != nil {
		i.failures.Add(1)
		err = fmt.Errorf("cannot renew this member's certificates: %w", err)
	}
	i.setProblem(renewing, err)
	if err != nil {
		return due, err
	}
	i.files.ring, i.files.issued = ring, issued
	if issued.Renewed {
		i.metrics.renewals.WithLabelValues(string(enroll.Member)).Inc()
		i.log.Info("renewed this member's certificates", "valid-until", issued.NotAfter)
	}
	return issued.Renew, nil
}

// nextOwnChange returns the change that this member's identity needs in v, or nil.
func (i *Issuer) nextOwnChange(v *machine.View) *auth.Change {
	i.files.Lock()
	ring, issued := i.files.ring, i.files.issued
	i.files.Unlock()
	// A report marks the identity as joined (see wasRemoved), so it waits for the member's name.
	if ring == nil || !slices.ContainsFunc(v.Members, func(m membership.Member) bool { return m.ID == i.node.ID() && m.Name == i.cfg.Name }) {
		return nil
	}
	user := enroll.User(enroll.Member, i.cfg.Name)
	if !v.Auth.Admits(user, issued.Key) {
		return &auth.Change{Add: &enroll.Identity{Kind: enroll.Member, Name: i.cfg.Name, Key: issued.Key}}
	}
	stored := enroll.Stored{Generation: ring.Trust().Generation, NotAfter: issued.NotAfter.UnixNano()}
	if id := v.Auth.Identity(user); id.Generation != stored.Generation || id.NotAfter != stored.NotAfter {
		return &auth.Change{Report: &auth.Report{User: user, Key: issued.Key, Stored: stored}}
	}
	return nil
}

// listSelf adds this member's identity if necessary, and reports what the member has stored.
func (i *Issuer) listSelf(ctx context.Context) error {
	if _, err := i.refreshCertificates(); err != nil {
		return nil //nolint:nilerr // keepCertificates retries, and Problem reports the failure
	}
	if err := enroll.CheckName(enroll.Member, i.cfg.Name); err != nil {
		return fmt.Errorf("this member cannot have an identity: %w: "+
			"restart it with another --name, and set --data-dir to its present directory", err)
	}
	if err := i.node.WaitReady(ctx); err != nil {
		return err
	}
	for range 3 { // at most a refused Add, an Add and a Report
		c := i.nextOwnChange(i.node.View())
		if c == nil {
			break
		}
		err := i.propose(ctx, self, c)
		if r, ok := errors.AsType[*enroll.Refusal](err); ok && r.Code == enroll.IdentityRevoked && c.Add != nil {
			err = i.replaceKey()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// replaceKey gives this member a new key, because a revoked one can never be listed again. It
// happens if a member is removed, and is added again with its old keyring.
func (i *Issuer) replaceKey() error {
	i.files.Lock()
	err := i.ring.Load().ReplaceMemberKey()
	i.files.Unlock()
	if err == nil {
		i.log.Info("replaced this member's key, which was revoked")
		_, err = i.refreshCertificates()
	}
	return err
}

func inCluster(v *machine.View, name string) bool {
	return slices.ContainsFunc(v.Members, func(m membership.Member) bool { return m.Name == name })
}

// memberIdentities returns the identities of members that are not revoked.
func memberIdentities(v *machine.View) (live []*enroll.Identity) {
	all := v.Auth.Identities()
	for n := len(all); n > 0 && all[n-1].Kind == enroll.Member; n-- { // "member" is the last kind
		if all[n-1].Revoked == 0 {
			live = append(live, all[n-1])
		}
	}
	slices.Reverse(live)
	return live
}

// wasRemoved reports whether a member's identity has joined the cluster, and is no longer in it. A
// member reports only after joining, and enrolling again under its name resets the report. A member
// that is still joining, for the first time or with a new disk, therefore does not count.
func wasRemoved(v *machine.View, id *enroll.Identity) bool {
	return id.Generation > 0 && !inCluster(v, id.Name) && !mayBeStarting(v, id)
}

// mayBeStarting reports whether id may belong to a restored member, which has no name until it
// starts. A restore forgets the removed members, so a cluster without any has removed no one.
func mayBeStarting(v *machine.View, id *enroll.Identity) bool {
	return id.Generation > 0 && len(v.RemovedMembers) == 0 &&
		slices.ContainsFunc(v.Members, func(m membership.Member) bool { return !m.Started() && !m.IsLearner })
}

// removedMembers returns the identities of removed members that are not revoked yet.
func removedMembers(v *machine.View) []*enroll.Identity {
	return slices.DeleteFunc(memberIdentities(v), func(id *enroll.Identity) bool { return !wasRemoved(v, id) })
}

// wasRenamed reports whether the key of id belongs to a member of the cluster with another name.
func wasRenamed(v *machine.View, id *enroll.Identity) bool {
	return slices.ContainsFunc(memberIdentities(v), func(other *enroll.Identity) bool {
		return other.Key == id.Key && inCluster(v, other.Name)
	})
}

// revokeRemoved revokes the identities of removed members. If it races with a new member of the
// same name and revokes that one's identity, listSelf adds it again.
func (i *Issuer) revokeRemoved(ctx context.Context) error {
	v := i.node.View()
	for _, id := range removedMembers(v) {
		if err := i.revokeMember(ctx, self, id); err != nil {
			return err
		}
		i.log.Warn("revoked the identity of a removed member, which may still have the CA keys: unless its disk was destroyed, run 'muster ctl pki rotate'", "user", id.User())
	}
	return nil
}

// revokeRemovedNow is revokeRemoved for a request that cannot wait for the leader's next poll.
func (i *Issuer) revokeRemovedNow(ctx context.Context) error {
	for len(removedMembers(i.node.View())) > 0 {
		if err := i.revokeRemoved(ctx); err != nil && !errors.Is(err, errConflict) {
			return err
		}
	}
	return nil
}

// isRemovedAdmin reports whether user is the administrator of one of the [removedMembers].
func isRemovedAdmin(v *machine.View, user string) bool {
	return slices.ContainsFunc(removedMembers(v), func(id *enroll.Identity) bool {
		return user == enroll.User(enroll.Client, enroll.AdminOf(id.Name))
	})
}

// revokeMember revokes the identity of a member that is not in the cluster. It first records in the
// trust that the member had the keys, because a new member of that name replaces the identity.
func (i *Issuer) revokeMember(ctx context.Context, by access.Caller, id *enroll.Identity) error {
	if !wasRenamed(i.node.View(), id) {
		if err := i.recordExposure(ctx, by, id.Name); err != nil {
			return err
		}
	}
	if !i.node.View().Auth.Admits(id.User(), id.Key) {
		return nil
	}
	// The administrator's key is on the member's disk too, and would outlast a rotation of the CAs.
	admin := i.node.View().Auth.Identity(enroll.User(enroll.Client, enroll.AdminOf(id.Name)))
	if admin != nil && admin.Token == "" && admin.Revoked == 0 {
		if err := i.propose(ctx, asRoot, &auth.Change{Revoke: admin.User()}); err != nil {
			return err
		}
		i.RevokeTokensOf(ctx, admin.User())
	}
	return i.propose(ctx, by, &auth.Change{Revoke: id.User()})
}

// asRoot is the caller of the changes for which [self] lacks the permission.
var asRoot = access.Caller{User: auth.Root}

// memberTokenTTL is enough for a machine that asks for its token itself.
const memberTokenTTL = 5 * time.Minute

// MemberToken returns a token with which one machine can enroll as the named member.
func (i *Issuer) MemberToken(ctx context.Context, name string) (string, error) {
	if err := i.catchUp(ctx); err != nil {
		return "", err
	}
	v := i.node.View()
	if v.Auth.Trust() == nil {
		return "", ErrNotSetUp
	}
	r, err := i.createToken(access.With(ctx, asRoot), v, enroll.TokenRequest{Kind: enroll.Member, Name: name, Uses: 1, TTL: memberTokenTTL})
	return r.Token, err
}

// Replacing records that the machine of the dead member with this name still has the CA keys. The
// member's identity cannot show that later, because it passes to the replacement.
func (i *Issuer) Replacing(ctx context.Context, name string) error {
	return i.recordExposure(ctx, self, name)
}

// recordExposure records in the trust, if there is one, that a former member has the CA keys.
func (i *Issuer) recordExposure(ctx context.Context, by access.Caller, name string) error {
	t := i.node.View().Auth.Trust()
	if t == nil || !slices.ContainsFunc(t.Trusted(), func(a enroll.Authority) bool { return !slices.Contains(a.Exposed, name) }) {
		return nil
	}
	next := withExposed(*t, []string{name}, func(enroll.Authority) bool { return true })
	next.Generation++
	defer i.poke()
	return i.replaceTrust(ctx, by, t.Generation, next)
}

// maxExposed bounds Authority.Exposed. One name is enough reason to rotate.
const maxExposed = 64

// withExposed returns a copy of t in which the selected authorities list names as exposed.
func withExposed(t enroll.Trust, names []string, selected func(enroll.Authority) bool) enroll.Trust {
	add := func(a enroll.Authority) enroll.Authority {
		if selected(a) && len(names) > 0 && len(a.Exposed) < maxExposed {
			a.Exposed = sortedSet(slices.Concat(a.Exposed, names))
		}
		return a
	}
	t.Current = add(t.Current)
	if t.Other != nil {
		t.Other = new(add(*t.Other))
	}
	return t
}

// sortedSet returns the distinct elements of s in order, or nil if there are none.
func sortedSet(s []string) []string { return slices.Compact(slices.Sorted(slices.Values(s))) }
