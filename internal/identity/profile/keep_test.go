package profile

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

var fastPace = pace{
	look: 10 * time.Millisecond, poll: 10 * time.Millisecond, spread: 10 * time.Millisecond,
	firstRetry: time.Millisecond, lastRetry: 20 * time.Millisecond, refused: time.Hour,
}

func startKeep(t *testing.T, p *Profile, generation func(context.Context) (uint64, error)) {
	var wg sync.WaitGroup
	wg.Go(func() { p.keep(t.Context(), nil, generation, fastPace) })
	t.Cleanup(wg.Wait)
}

func await(t *testing.T, what string, condition func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for !condition() {
		if !retry.Sleep(ctx, 2*time.Millisecond) {
			t.Fatalf("timed out until %s", what)
		}
	}
}

func newKeeper(p *Profile, pace pace) *keeper {
	return &keeper{Profile: p, pace: pace, log: orDiscard(nil), backoff: retry.Jittered(pace.firstRetry, pace.lastRetry)}
}

// expiredProfile returns a profile whose certificate arrived two hours ago and expired an hour ago.
func expiredProfile(t *testing.T, m *enrolltest.Member) *Profile {
	m.Change(func(s *enrolltest.State) { s.Lifetime = -time.Hour })
	p := enrollAt(t, m, newDir(t))
	m.Change(func(s *enrolltest.State) { s.Lifetime = time.Hour })
	check(t, p.update(t.Context(), func(s *state) (*state, error) {
		s.Obtained = s.Obtained.Add(-2 * time.Hour)
		return s, nil
	}))
	return open(t, p.Dir())
}

func TestRenewalIsDueAroundHalfLife(t *testing.T) {
	ca, key, now := enrolltest.NewCA(nil), enrolltest.NewKey(), time.Now().Truncate(time.Second)
	obtainedAt := func(obtained time.Time) *state {
		r := ca.Issue(enroll.Client, "ann", key.Public(), now.Add(100*time.Hour))
		s, err := newState(record{
			Kind: enroll.Client, Name: r.Name, Certificate: r.Certificate, CAs: r.CAs, Generation: 1, Endpoints: []string{"a:1"}, Obtained: obtained,
		}, key)
		check(t, err)
		return s
	}
	times := map[time.Time]bool{}
	for range 20 {
		s := obtainedAt(now)
		times[s.due()] = true
		for after, want := range map[time.Duration]bool{0: false, 44 * time.Hour: false, 56 * time.Hour: true, 9600 * time.Hour: true, -time.Hour: true} {
			if s.isDue(now.Add(after)) != want {
				t.Errorf("after %v: due is %t", after, !want)
			}
		}
	}
	if len(times) < 10 {
		t.Errorf("20 certificates are due at only %d different times", len(times))
	}
	for _, skew := range []time.Duration{9600 * time.Hour, -9600 * time.Hour} {
		if s := obtainedAt(now.Add(skew)); s.isDue(s.Obtained.Add(time.Minute)) || !s.isDue(s.Obtained.Add(2*time.Hour)) {
			t.Errorf("with a clock that is off by %v, renewal is due after %v", skew, s.due().Sub(s.Obtained))
		}
	}
}

func TestKeepRenewsOnceAMemberAnswersAndRepeatsTheReport(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	p := expiredProfile(t, m)
	m.SetAnswer(enrolltest.Refuse(enroll.Unavailable))
	startKeep(t, p, nil)
	await(t, "renewal has failed twice", func() bool { return p.Failures() >= 2 })
	wantError(t, p.Problem(), "check that a member is running and reachable (the certificate expired")

	m.SetAnswer(func(c enrolltest.Call, _ *enroll.Response) bool { return c.Stored == nil })
	await(t, "the certificate is renewed", func() bool { return p.Problem() == nil })
	if p.Reported() {
		t.Error("a lost report counts as recorded")
	}
	m.SetAnswer(nil)
	await(t, "the report is recorded", func() bool { return open(t, p.Dir()).Reported() })
}

func TestKeepFollowsGenerationsAndEndpoints(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	p := enrollAt(t, m, newDir(t))
	sharer, changed := open(t, p.Dir()), p.Changed()
	startKeep(t, p, func(context.Context) (generation uint64, _ error) {
		m.Change(func(s *enrolltest.State) { generation = s.Generation })
		return generation, nil
	})
	startKeep(t, sharer, nil)
	endpoints := append(p.Endpoints(), "https://"+enrolltest.Broken(t))
	m.Change(func(s *enrolltest.State) {
		s.Generation, s.Other, s.Endpoints = 2, enrolltest.NewCA(s.CA), append(slices.Clone(endpoints), "http://"+m.Address)
	})
	<-changed
	if len(p.CAs()) != 2 || !slices.Equal(p.Endpoints(), endpoints) {
		t.Errorf("got %d CAs and the endpoints %v", len(p.CAs()), p.Endpoints())
	}
	await(t, "the other process has the generation", func() bool { return sharer.Generation() == 2 && sharer.Reported() })

	m.Change(func(s *enrolltest.State) {
		s.Generation, s.Other, s.Answer = 1, nil, func(_ enrolltest.Call, r *enroll.Response) bool { r.Confirmed = true; return true }
	})
	await(t, "the restored cluster's generation is stored", func() bool { return p.Generation() == 1 && p.Reported() })
}

func TestMachinesSpreadTheirRenewalsForANewGeneration(t *testing.T) {
	t.Parallel()
	p := enrollAt(t, startMember(t), newDir(t))
	p.Observe(2)
	perSecond := make([]int, defaultPace.spread/time.Second)
	for range 10000 {
		perSecond[max(0, newKeeper(p, defaultPace).untilRenewal(p.current()))/time.Second]++
	}
	if slices.Max(perSecond) > 3000 {
		t.Errorf("renewals per second: %v", perSecond)
	}
}

func TestKeepLeavesTheClusterAloneAfterARevocation(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	p := expiredProfile(t, m)
	revoke(m, p)
	k, calls := newKeeper(p, defaultPace), len(m.Calls())
	for i := range uint64(5) {
		p.Observe(2 + i)
		p.Doubt()
		if wait := k.step(t.Context()); wait < time.Minute {
			t.Errorf("the next attempt is in %v", wait)
		}
	}
	if r, ok := errors.AsType[*enroll.Refusal](p.Problem()); !ok || r.Code != enroll.IdentityRevoked || len(m.Calls()) != calls+1 {
		t.Errorf("got the problem %v after %d calls", p.Problem(), len(m.Calls())-calls)
	}
	enrollAt(t, m, p.Dir())
	k.step(t.Context())
	check(t, p.Problem()) // another process has enrolled again
}

// greet returns the greeting of the server at address.
func greet(address string, config func() (*tls.Config, error)) (string, error) {
	cfg, _ := config()
	conn, err := tls.Dial("tcp", address, cfg)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	text, err := io.ReadAll(conn)
	return string(text), err
}

func TestTheFirstHandshakeHealsAProfile(t *testing.T) {
	t.Parallel()
	first := enrolltest.NewCA(nil)
	second := enrolltest.NewCA(first)
	for name, c := range map[string]struct{ before, after enrolltest.State }{
		"two rotations":       {enrolltest.State{CA: first, Generation: 1}, enrolltest.State{CA: enrolltest.NewCA(second), Generation: 7}},
		"half of a rotation":  {enrolltest.State{CA: first, Other: second, Generation: 2}, enrolltest.State{CA: second, Generation: 4}},
		"restore in rotation": {enrolltest.State{CA: second, Other: first, Generation: 3}, enrolltest.State{CA: first, Generation: 1}},
	} {
		m := enrolltest.Start(t, first)
		become := func(next enrolltest.State) {
			m.Change(func(s *enrolltest.State) { s.CA, s.Other, s.Generation = next.CA, next.Other, next.Generation })
		}
		m.SetAnswer(func(_ enrolltest.Call, r *enroll.Response) bool { r.Confirmed = true; return true })
		become(c.before)
		p := enrollAt(t, m, newDir(t))
		become(c.after)
		if got, err := greet(m.Address, p.TLSConfig); got != "hello client:ann" || open(t, p.Dir()).Generation() != c.after.Generation {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
	m := startMember(t)
	if got, err := greet(m.Address, expiredProfile(t, m).TLSConfig); got != "hello client:ann" {
		t.Errorf("expired: got %q, %v", got, err)
	}
}

func TestTheCertificateIsPresentedOnlyToMembers(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	m := enrolltest.Start(t, ca)
	p := enrollAt(t, m, newDir(t))
	if got, err := greet(m.Address, p.AnonymousTLSConfig); got != "hello " || err != nil {
		t.Errorf("anonymous: got %q, %v", got, err)
	}
	for want, leaf := range map[string]tls.Certificate{
		"unknown authority":           enrolltest.NewCA(nil).Leaf(enroll.Subject(enroll.Member, "m"), x509.ExtKeyUsageServerAuth),
		"incompatible key usage":      ca.Leaf(enroll.Subject(enroll.Agent, "h"), x509.ExtKeyUsageClientAuth),
		"does not belong to a member": ca.Leaf(pkix.Name{CommonName: "web"}, x509.ExtKeyUsageServerAuth),
	} {
		address := enrolltest.Listen(t, func(c net.Conn) {
			if tls.Server(c, &tls.Config{Certificates: []tls.Certificate{leaf}, ClientAuth: tls.RequestClientCert}).Handshake() == nil {
				t.Errorf("%s: the handshake succeeded", want)
			}
		})
		_, err := greet(address, p.TLSConfig)
		wantError(t, err, want)
	}
}

func TestAnExpiredProfileLoadsWithoutTheNetwork(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	dir, calls := expiredProfile(t, m).Dir(), len(m.Calls())
	p, err := Enroll(t.Context(), dir, enroll.Token{}, "", nil)
	check(t, err)
	if _, err := p.TLSConfig(); err != nil || len(m.Calls()) != calls {
		t.Errorf("got %v after %d calls", err, len(m.Calls())-calls)
	}
	wantError(t, p.Problem(), "renewed as soon as a member is reached")
}
