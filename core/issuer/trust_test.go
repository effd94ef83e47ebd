package issuer

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func wantStatus(t *testing.T, err error, code codes.Code, text string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(status.Convert(err).Message(), text) {
		t.Errorf("got %v, want %v with %q", err, code, text)
	}
}

// intermediate returns a CA with an RSA key, signed by root.
func intermediate(root *x509.Certificate, rootKey any, usages ...x509.ExtKeyUsage) *pki.Authority {
	key := must.Get(rsa.GenerateKey(rand.Reader, 1024)) // small, to be fast
	der := must.Get(x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: "intermediate"}, NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, ExtKeyUsage: usages,
	}, root, key.Public(), rootKey))
	return must.Get(pki.ParseAuthority(der, must.Get(x509.MarshalPKCS8PrivateKey(key))))
}

func adopting(ca *pki.Authority) enroll.AdoptRequest {
	return enroll.AdoptRequest{Authority: enroll.Authority{
		Client: ca.Certificate().Raw, Peer: ca.Certificate().Raw,
	}, Keys: [][]byte{must.Get(ca.MarshalKey())}}
}

func TestClusterAdoptsAnIntermediateAndRotatesAwayFromIt(t *testing.T) {
	slot.Parallel(t)
	rootKey := must.Get(newKey())
	root := &x509.Certificate{Subject: pkix.Name{CommonName: "outside"}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	root = must.Get(x509.ParseCertificate(
		must.Get(x509.CreateCertificate(rand.Reader, root, root, rootKey.Public(), rootKey)),
	))
	ca, other := intermediate(root, rootKey), must.Get(pki.NewAuthority("other", time.Hour))
	c := newManualCluster(t, 2, ca)
	m, m2 := c.members[0], c.members[1]

	_, err := try(m, enrolladmin.TokenCreate, enroll.TokenRequest{Kind: enroll.Agent, Uses: 1, TTL: time.Hour})
	wantStatus(t, err, codes.FailedPrecondition, "muster ctl pki adopt")
	_, err = try(m, enrolladmin.TrustAdopt, adopting(ca))
	wantStatus(t, err, codes.FailedPrecondition, "auth enable")
	c.enableAuth()
	_, err = enrolladmin.Call(soon(t), connection{m: m}, enrolladmin.TrustAdopt, adopting(ca))
	wantStatus(t, err, codes.FailedPrecondition, "only over TLS")
	_, err = try(m, enrolladmin.TrustAdopt, enroll.AdoptRequest{Authority: adopting(ca).Authority, Keys: adopting(other).Keys})
	wantStatus(t, err, codes.InvalidArgument, "private key")
	_, err = try(m, enrolladmin.TrustAdopt, adopting(intermediate(root, rootKey, x509.ExtKeyUsageServerAuth)))
	wantStatus(t, err, codes.InvalidArgument, "both servers and clients")
	if _, err := os.Stat(m.keyDir()); m.Active() || !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("the refused requests left a keyring: %v", err)
	}

	admin(m, enrolladmin.TrustAdopt, adopting(ca))
	admin(m2, enrolladmin.TrustAdopt, adopting(ca))
	_, err = try(m, enrolladmin.TrustAdopt, adopting(other))
	wantStatus(t, err, codes.AlreadyExists, "other CAs")
	_, err = enrolladmin.Call(soon(t), connection{m: m}, enrolladmin.TrustExport, enroll.Empty{})
	wantStatus(t, err, codes.FailedPrecondition, "only over TLS")
	s := c.settle()
	h := m.enrollHost("h")
	files, _ := keyring.MemberFiles(m2.keyDir())
	if chain := must.Get(tls.LoadX509KeyPair(files.Cert, files.Key)).Certificate; len(chain) != 2 ||
		!bytes.Equal(chain[1], ca.Certificate().Raw) {
		t.Errorf("the member's chain has %d certificates, want its own and the intermediate", len(chain))
	}

	m2.tune = func(cfg *Config) { cfg.ManualFiles = true }
	m2.restart()
	eventually(t, func() error {
		got, err := try(m, enrolladmin.TrustAdvance, enroll.AdvanceRequest{Generation: s.Trust.Generation, SkipLagging: true})
		if err == nil && (got.Trust.Phase != enroll.Steady || !strings.Contains(lagging(got, "member:m2"), "manually issued")) {
			err = fmt.Errorf("the phase is %q, and these lag: %+v", got.Trust.Phase, got.Lagging)
		}
		return err
	})
	manual := must.Get(ca.Sign(pki.Leaf{
		Subject: pkix.Name{CommonName: "billing"}, Key: rootKey.Public(), Valid: time.Hour,
	}))
	enrolled := m.serverCertificate()
	var closed atomic.Bool
	c.manual, m2.tune = nil, func(cfg *Config) {
		cfg.Connections = func() []*x509.Certificate {
			if closed.Load() {
				return []*x509.Certificate{enrolled}
			}
			return []*x509.Certificate{enrolled, manual, manual}
		}
	}
	for _, m := range []*member{m2, m} {
		m.restart()
		c.settle()
	}
	if s = c.settle(); lagging(s, "billing") != "" {
		t.Errorf("a manual client lags without a rotation: %+v", s.Lagging)
	}
	c.advanceTo(enroll.Trusting)
	h.Addresses = []string{m.address}
	h.renew()
	s = must.Get(m.advance(enroll.AdvanceRequest{Generation: h.Generation}))
	if s.Trust.Phase != enroll.Trusting || s.LaggingTotal != 1 || !strings.Contains(lagging(s, "billing"), "give it the new CA") {
		t.Fatalf("with a manual client, the phase is %q, and these lag: %+v", s.Trust.Phase, s.Lagging)
	}
	c.advanceTo(enroll.Issuing)
	h.renew()
	next := enroll.AdvanceRequest{Generation: h.Generation}
	if s = must.Get(m.advance(next)); s.Trust.Phase != enroll.Issuing || s.LaggingTotal != 1 ||
		lagging(s, "billing") == "" {
		t.Fatalf("with a manual client, the phase is %q, and these lag: %+v", s.Trust.Phase, s.Lagging)
	}
	closed.Store(true)
	if s = must.Get(m.advance(next)); s.Trust.Phase != enroll.Steady {
		t.Errorf("without it, these lag: %+v", s.Lagging)
	}
}

// restored starts a one-member cluster from a snapshot, with the given keyring if it is not nil.
func restored(t *testing.T, snapshot []byte, keys *enroll.Keyring) *cluster {
	t.Helper()
	c := &cluster{t: t}
	m, file := c.add(), t.TempDir()+"/snapshot"
	check(t, os.WriteFile(file, snapshot, 0o600))
	must.Get(restore.Snapshot(soon(t), restore.Config{
		Dir: m.dataDir, Name: m.name, InitialCluster: c.initial(), SegmentBytes: 1 << 20,
	}, file, restore.Options{}))
	if keys != nil {
		must.Get(keyring.Install(m.keyDir(), *keys))
	} else {
		c.manual = &pki.Config{Auto: true}
	}
	c.start()
	return c
}

func TestRestoreUsesTheLaterKeysAndDeletesNone(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	m := c.members[0]
	h := m.enrollHost("h")
	oldSnapshot, oldKeys := m.snapshot(), admin(m, enrolladmin.TrustExport, enroll.Empty{})
	c.advanceTo(enroll.Steady)
	h.renew()
	newSnapshot, newKeys := m.snapshot(), admin(m, enrolladmin.TrustExport, enroll.Empty{})

	t.Run("later keys", func(t *testing.T) {
		c := restored(t, oldSnapshot, &newKeys)
		if s := c.settle(); !bytes.Equal(s.Trust.Current.Client, newKeys.Trust.Current.Client) || !slices.Equal(s.Exposed, []string{"m2"}) {
			t.Errorf("the cluster is at generation %d, and %v are exposed", s.Trust.Generation, s.Exposed)
		}
		h.Addresses = []string{c.members[0].address}
		h.renew()
	})
	t.Run("no trust in the snapshot", func(t *testing.T) {
		before := newManualCluster(t, 1, must.Get(pki.NewAuthority("manual", time.Hour)))
		if s := restored(t, before.members[0].snapshot(), &newKeys).settle(); s.Trust.Generation != newKeys.Trust.Generation {
			t.Errorf("the cluster is at generation %d", s.Trust.Generation)
		}
	})
	for name, keys := range map[string]*enroll.Keyring{
		"no keys": nil, "earlier keys": &oldKeys, "foreign keys": new(must.Get(keyring.Create(t.TempDir())).Export()),
	} {
		t.Run(name, func(t *testing.T) {
			c := restored(t, newSnapshot, keys)
			m := c.members[0]
			eventually(t, func() error {
				if s := must.Get(m.Status(soon(t))); !errors.Is(m.Problem(), ErrKeysMissing) ||
					!strings.Contains(lagging(s, "member:m1"), "muster pki import") {
					return fmt.Errorf("these lag: %+v", s.Lagging)
				}
				return nil
			})
			_, err := try(m, enrolladmin.TrustExport, enroll.Empty{})
			wantStatus(t, err, codes.FailedPrecondition, "muster pki import")
			_, err = try(m, enrolladmin.TokenCreate, enroll.TokenRequest{Kind: enroll.Agent, Uses: 1, TTL: time.Hour})
			wantStatus(t, err, codes.Unavailable, "muster pki reset")
			m.stop()
			if keys != nil && !hasKeysOf(keys.Trust.Current, must.Get(keyring.Open(m.keyDir())).Export().Keys) {
				t.Error("the member deleted its keys")
			}
			check(t, os.RemoveAll(m.keyDir()))
			must.Get(keyring.Install(m.keyDir(), newKeys))
			m.start(false)
			c.settle()
		})
	}
}

func TestKeysGoOnlyToAuthenticatedPeers(t *testing.T) {
	slot.Parallel(t)
	m := newCluster(t, 1).members[0]
	m.tune = func(cfg *Config) { cfg.PeersAuthenticated = false }
	m.restart()
	if reply, mine := m.Answer([]byte(questionPrefix + `{"keys":true}`)); !mine || string(reply) != `{"unauthenticated":true}` {
		t.Errorf("got %d bytes, mine = %v", len(reply), mine)
	}
	if _, mine := m.Answer([]byte(`{"keys":true,"health":true}`)); mine {
		t.Error("the issuer claims a question of cmd/internal/inspect")
	}
}

func TestAdministration(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	m, m2 := c.members[0], c.members[1]
	token := m2.token(enroll.Agent, "", 2)
	if !slices.Equal(token.Addresses, []string{m2.address, m.address}) {
		t.Errorf("the token has the addresses %v, want %s first", token.Addresses, m2.address)
	}
	must.Get(exchange.Enroll(soon(t), token, must.Get(newKey()), "h", nil))
	if grants := admin(m, enrolladmin.TokenList, enroll.Empty{}); len(grants) != 1 || grants[0].Used != 1 || grants[0].Secret != "" || grants[0].By != "root" {
		t.Errorf("the list is %+v", grants)
	}
	if r := admin(m, enrolladmin.IdentityRevoke, "agent:h"); r.Identity.Revoked == 0 || r.Token == nil || r.Token.Secret != "" {
		t.Errorf("revoking a host whose token has uses left returned %+v", r)
	}
	admin(m, enrolladmin.TokenRevoke, token.ID)
	if r := admin(m, enrolladmin.IdentityRevoke, "agent:h"); r.Token != nil {
		t.Errorf("revoking it again returned the revoked token %+v", r.Token)
	}
	_, err := try(m, enrolladmin.IdentityRevoke, "agent:nobody")
	wantStatus(t, err, codes.NotFound, "identity list")
	_, err = try(m, enrolladmin.TokenRevoke, token.Encode())
	wantStatus(t, err, codes.NotFound, "token list")
	_, err = try(m, enrolladmin.TokenCreate, enroll.TokenRequest{Kind: enroll.Agent, TTL: time.Hour})
	wantStatus(t, err, codes.InvalidArgument, "--uses")
	_, err = try(m, enrolladmin.TrustLifetime, time.Second)
	wantStatus(t, err, codes.InvalidArgument, "out of range")
	if s := admin(m, enrolladmin.TrustLifetime, keyring.DefaultLifetime); s.Trust.Generation != 1 {
		t.Errorf("an unchanged lifetime raised the generation to %d", s.Trust.Generation)
	}

	key := must.Get(newKey())
	check(t, m.Bootstrap(soon(t)))
	for range 2 {
		r := must.Get(m.AddClient(soon(t), "admin", []string{"root"}, key.Public()))
		must.Get(exchange.Check(&r, enroll.Client, key.Public()))
	}
	if err := m.node.View().Auth.CheckAdmin("client:admin"); err != nil || c.settle().LaggingTotal > 0 {
		t.Errorf("the added client is no administrator (%v), or lags", err)
	}
}

func TestRestoredMemberThatStartsLateIsNotRemoved(t *testing.T) {
	slot.Parallel(t)
	old := newCluster(t, 4).members[0]
	keys, file := admin(old, enrolladmin.TrustExport, enroll.Empty{}), t.TempDir()+"/snapshot"
	check(t, os.WriteFile(file, old.snapshot(), 0o600))
	c := &cluster{t: t}
	m1, m2, late := c.add(), c.add(), c.add() // m4 is left out
	for _, m := range c.members {
		must.Get(restore.Snapshot(soon(t), restore.Config{
			Dir: m.dataDir, Name: m.name, InitialCluster: c.initial(), SegmentBytes: 1 << 20,
		}, file, restore.Options{}))
		must.Get(keyring.Install(m.keyDir(), keys))
	}
	m1.start(false)
	m2.start(false)
	check(t, errors.Join(m1.Bootstrap(soon(t)), m2.Bootstrap(soon(t))))
	s := admin(m1, enrolladmin.TrustStatus, enroll.Empty{})
	if len(s.Exposed) > 0 || lagging(s, "member:m3") != "" || m1.node.View().Auth.Identity("member:m3").Revoked != 0 {
		t.Errorf("before m3 starts, %v are exposed, and these lag: %+v", s.Exposed, s.Lagging)
	}
	late.start(false)
	if s := c.settle(); !slices.Equal(s.Exposed, []string{"m4"}) {
		t.Errorf("%v are exposed, want only the member that was not restored", s.Exposed)
	}
}
