package issuer

import (
	"context"
	"crypto"
	"crypto/subtle"
	"crypto/x509"
	"errors"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A call is a request of the exchange, together with the address and key of its sender.
type call struct {
	enroll.Request
	from   string // IP address
	key    crypto.PublicKey
	digest enroll.Digest // of key
}

func (c *call) user() string { return enroll.User(c.Kind, c.Name) }

// isKnown reports whether the sender holds a secret or a key that s lists. It may still be refused.
func (c *call) isKnown(s *auth.State) bool {
	if c.Token == "" {
		id := s.Identity(c.user())
		return id != nil && id.Key == c.digest
	}
	g := s.Grant(c.Token)
	return g != nil && subtle.ConstantTimeCompare([]byte(g.Secret), []byte(enroll.Sum(c.Secret))) == 1
}

// catchUpTimeout bounds the read barrier before a decision.
const catchUpTimeout = 2 * time.Second

// decide answers a well-formed request.
func (i *Issuer) decide(ctx context.Context, c *call) (none enroll.Response, _ error) {
	if c.Kind == enroll.Member && c.Token == "" {
		return none, refuse(enroll.Malformed, "a member issues its own certificates, and cannot renew them here")
	}
	// Only unknown senders are throttled, so they cannot lock out the hosts that share their address.
	if !c.isKnown(i.node.View().Auth) && !i.limits.failures.take(c.from, failureInterval, time.Now()) {
		return none, refuse(enroll.Unavailable, "too many requests from %s had an unknown token or key: try again later", c.from)
	}
	ctx, cancel := context.WithTimeout(ctx, decideTimeout)
	defer cancel()
	// Waiting for the barrier takes no slot, so that renewals do not queue up without a quorum.
	stale := i.catchUp(ctx)
	ring := i.awaitKeyring(ctx, i.node.View())
	if !chanutil.Acquire(ctx, i.limits.working) {
		return none, node.ErrTooManyRequests
	}
	defer func() { <-i.limits.working }()
	v := i.node.View()
	admitted := v.Auth.Admits(c.user(), c.digest)
	renews := c.Token == "" && c.Stored == nil
	switch {
	case stale != nil && (!renews || !admitted):
		return none, stale
	case !isRelated(ring, v):
		return none, refuse(enroll.Unavailable, "member %s does not have the cluster's CA keys: see its log", i.cfg.Name)
	case c.Token != "":
		return i.redeem(ctx, v, ring, c)
	case !admitted:
		return none, v.Auth.Refuse(c.user(), c.digest)
	case c.Stored != nil:
		return none, i.report(ctx, v, c)
	}
	return i.renew(v, ring, c, stale == nil)
}

// renew issues a new certificate to an admitted sender. fresh is set if v follows a read barrier.
func (i *Issuer) renew(v *machine.View, ring *keyring.Keyring, c *call, fresh bool) (none enroll.Response, _ error) {
	have := ring.Trust().Generation
	confirmed := fresh && have == generation(v)
	if c.Generation > have && !confirmed {
		return none, refuse(enroll.Unavailable, "member %s has older CAs than this machine, and cannot confirm them: try again", i.cfg.Name)
	}
	response, _, err := i.issue(v, ring, v.Auth.Identity(c.user()), c.key)
	if err != nil {
		return none, err
	}
	response.Confirmed = confirmed
	i.metrics.renewals.WithLabelValues(string(c.Kind)).Inc()
	return response, nil
}

// catchUp passes a read barrier, or returns why it cannot do so promptly.
func (i *Issuer) catchUp(ctx context.Context) error {
	if i.node.Leader() == 0 {
		return node.ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	return i.node.ReadBarrier(ctx)
}

// isRelated reports whether ring belongs to the cluster that v describes. The keys from a reset do
// so only once the reset has revoked the old identities.
func isRelated(ring *keyring.Keyring, v *machine.View) bool {
	t := v.Auth.Trust()
	if ring == nil || t == nil {
		return false
	}
	own := ring.Trust()
	return keyring.Compare(&own, t) != keyring.Unrelated && !keyring.Replaces(&own, t) && !keyring.Replaces(t, &own)
}

// redeem enrolls the sender with its token.
func (i *Issuer) redeem(ctx context.Context, v *machine.View, ring *keyring.Keyring, c *call) (none enroll.Response, err error) {
	if c.Kind == enroll.Member && c.isKnown(v.Auth) {
		// A member that cannot send the keys must not spend the token.
		if _, err := i.completeKeyring(ctx, v); err != nil {
			return none, err
		}
	}
	if (c.Kind == enroll.Client || c.Kind == enroll.Member) && c.isKnown(v.Auth) {
		if g := v.Auth.Grant(c.Token); g != nil && isRemovedAdmin(v, g.By) {
			if err := i.revokeRemovedNow(ctx); err != nil {
				return none, err
			}
		}
		if err := i.revokeOrphans(ctx, ""); err != nil {
			return none, err
		}
		v = i.node.View()
	}
	change := &auth.Change{Redeem: &auth.Redemption{Token: c.Token, Secret: enroll.Sum(c.Secret), Kind: c.Kind, Name: c.Name, Key: c.digest}}

	// The command's time may be from a slow leader that has not been outvoted, so the trial must refuse
	// an expired token. Without the other clocks, it uses a time that the command's cannot precede, so
	// that this member's clock alone refuses no valid token.
	now, known := i.node.LatestTime()
	if !known {
		now = min(v.MaxTime, now)
	}
	next, err := v.Auth.ApplyChange(change.Encode(), "", now, v.KV.Rev())
	if r, ok := errors.AsType[*enroll.Refusal](err); ok && r.Code == enroll.Unavailable && i.cfg.OnSuccessor != nil {
		i.cfg.OnSuccessor(ctx, c.user())
	}
	if err != nil {
		return none, err
	}
	if next != v.Auth {
		if err := checkNewer(v.Auth, c); err != nil {
			return none, err
		}
		if err := i.propose(ctx, self, change); err != nil {
			return none, err
		}
		i.metrics.enrollments.WithLabelValues(string(c.Kind)).Inc()
		i.log.Info("enrolled a machine", "user", c.user(), "token", c.Token, "from", c.from, "key", c.digest)
		v = i.node.View()
	}
	if !v.Auth.Admits(c.user(), c.digest) {
		return none, v.Auth.Refuse(c.user(), c.digest)
	}
	if c.Kind == enroll.Member {
		return i.equipMember(ctx, v, c)
	}
	response, _, err := i.issue(v, ring, v.Auth.Identity(c.user()), c.key)
	return response, err
}

// checkNewer returns an error if an enrolled sender would take the rights of a token that is older
// than its own. The state machine bars older tokens only once an identity has been replaced.
func checkNewer(s *auth.State, c *call) error {
	if c.Kind == enroll.Member || !s.Admits(c.user(), c.digest) {
		return nil
	}
	id, g := s.Identity(c.user()), s.Grant(c.Token)
	older := g.Created < id.Enrolled
	if own := s.Grant(id.Token); own != nil {
		older = g.Serial < own.Serial
	}
	if older {
		return refuse(enroll.NameTaken, "%s has enrolled with a newer token than %s: to change its rights, create a token with 'muster ctl token create --for %s --name %s'", c.user(), g.ID, c.Kind, c.Name)
	}
	return nil
}

// equipMember returns the response for an admitted member, which includes the CA keys.
func (i *Issuer) equipMember(ctx context.Context, v *machine.View, c *call) (none enroll.Response, _ error) {
	ring, err := i.completeKeyring(ctx, v)
	if err != nil {
		return none, err
	}
	// The identity is checked in a view that is at least as new as the keys. Any later revocation
	// therefore marks these keys as exposed.
	v = i.node.View()
	id := v.Auth.Identity(c.user())
	if !v.Auth.Admits(c.user(), c.digest) || wasRemoved(v, id) {
		return none, refuse(enroll.IdentityRevoked, "%s was removed from the cluster: move its data directory aside, and enroll it with a new token", c.user())
	}
	response, _, err := i.issue(v, ring, id, c.key)
	if err != nil {
		return none, err
	}
	response.Member = &enroll.MemberResponse{Trust: ring.Trust(), Keys: ring.Export().Keys}
	response.Member.ClientCertAuth = i.cfg.InheritedCertAuth
	for _, m := range i.voters(v) {
		response.Member.PeerURLs = append(response.Member.PeerURLs, m.PeerURLs...)
	}
	return response, nil
}

// issue signs a client certificate for id. Without host names or the ServerAuth usage, its holder
// cannot pose as a member.
func (i *Issuer) issue(v *machine.View, ring *keyring.Keyring, id *enroll.Identity, key crypto.PublicKey) (r enroll.Response, notAfter time.Time, err error) {
	t := ring.Trust()
	cert, err := ring.ClientCA().Sign(pki.Leaf{
		Subject: enroll.Subject(id.Kind, id.Name), Key: key, Skew: i.node.ClockSkew(),
		Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, Valid: time.Duration(t.Lifetime),
	})
	if err != nil {
		return r, notAfter, err
	}
	r = enroll.Response{Name: id.Name, Certificate: cert.Raw, Generation: t.Generation, Addresses: OwnAddresses(v), Rights: v.Auth.Resolve(id.Rights)}
	for _, a := range t.Trusted() {
		r.CAs = append(r.CAs, a.Client)
	}
	for _, u := range i.endpoints(v) {
		r.Endpoints = append(r.Endpoints, u.String())
	}
	return r, cert.NotAfter, nil
}

// report records what an admitted sender has stored.
func (i *Issuer) report(ctx context.Context, v *machine.View, c *call) error {
	id, t, s := v.Auth.Identity(c.user()), v.Auth.Trust(), *c.Stored
	switch {
	case s.Generation > t.Generation:
		return refuse(enroll.Malformed, "generation %d was reported, but the cluster is at %d: renew the certificate first", s.Generation, t.Generation)
	case s.Generation == 0 || s.NotAfter <= 0 || s.NotAfter > certclock.Now().Add(2*keyring.MaxLifetime).UnixNano():
		return refuse(enroll.Malformed, "the report describes a certificate that this cluster cannot have issued")
	case s.Generation == id.Generation && s.NotAfter == id.NotAfter:
		return nil
	}
	// A report that raises the generation is never dropped, because a rotation waits for it.
	interval := min(time.Duration(t.Lifetime)/4, maxReportInterval)
	if s.Generation <= id.Generation && !i.limits.reports.take(c.user(), interval, time.Now()) {
		if s.Generation == id.Generation {
			return nil // the recorded expiry is from a moment ago, which is close enough
		}
		return refuse(enroll.Unavailable, "%s reports too often: try again later", c.user())
	}
	return i.propose(ctx, self, &auth.Change{Report: &auth.Report{User: c.user(), Key: c.digest, Stored: s}})
}
