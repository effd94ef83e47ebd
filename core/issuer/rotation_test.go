package issuer

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func (m *member) serverCertificate() *x509.Certificate {
	files, _ := keyring.MemberFiles(m.keyDir())
	return must.Get(pki.Open(files)).Leaf()
}

func (m *member) snapshot() []byte {
	var b bytes.Buffer
	check(m.c.t, snapshot.Write(&b, m.node.View()))
	return b.Bytes()
}

func TestRotationWaitsForHostsAndLetsTheSkippedReturn(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 3)
	m := c.members[0]
	awake, asleep, early := m.enrollHost("awake"), m.enrollHost("asleep"), m.token(enroll.Agent, "", 1)
	old := admin(m, enrolladmin.TrustExport, enroll.Empty{})
	admin(m, enrolladmin.TrustExported, keyring.Pin(old.Trust.Current.Client))

	s := c.advanceTo(enroll.Trusting)
	keys := admin(m, enrolladmin.TrustExport, enroll.Empty{}).Keys
	awake.renew()
	if s = must.Get(m.advance(enroll.AdvanceRequest{
		Generation: s.Trust.Generation,
	})); s.Trust.Phase != enroll.Trusting ||
		s.LaggingTotal != 1 || lagging(s, "agent:asleep") == "" || s.Trust.Exported == 0 {
		t.Fatalf("with a lagging host, the phase is %q, the export time %d, and these lag: %+v", s.Trust.Phase, s.Trust.Exported, s.Lagging)
	}
	c.advanceTo(enroll.Issuing)
	admin(m, enrolladmin.TrustExported, keyring.Pin(old.Trust.Current.Client)) // too late
	if s = c.advanceTo(enroll.Steady); s.Trust.Exported != 0 || s.Trust.Other != nil {
		t.Errorf("after the rotation, the export time is %d, and another CA is trusted: %v", s.Trust.Exported, s.Trust.Other != nil)
	}
	c.advanceTo(enroll.Steady)

	s = c.settle()
	ca := must.Get(x509.ParseCertificate(s.Trust.Current.Client))
	for _, m := range c.members {
		check(t, m.serverCertificate().CheckSignatureFrom(ca))
		if held := must.Get(keyring.Open(m.keyDir())).Export().Keys; len(held) != 2 ||
			hasKeysOf(old.Trust.Current, m.heldKeys()) {
			t.Errorf("%s still has retired keys", m.name)
		}
		keys = append(keys, m.heldKeys()...)
	}
	// The host missed both rotations, and the token predates them.
	asleep.renew()
	if !slices.Equal(asleep.Pins, []enroll.Digest{enroll.KeyOf(ca)}) {
		t.Errorf("the returned host trusts %v", asleep.Pins)
	}
	must.Get(exchange.Enroll(soon(t), early, must.Get(newKey()), "late", nil))
	c.members[2].restart()
	c.settle()
	checkKeysAreOnlyInKeyrings(t, m, keys)
}

// checkKeysAreOnlyInKeyrings searches a snapshot, the member's messages and its data directory.
func checkKeysAreOnlyInKeyrings(t *testing.T, m *member, keys [][]byte) {
	t.Helper()
	files := map[string][]byte{"a snapshot": m.snapshot(), "the messages": []byte(m.output.String())}
	trusted := base64.StdEncoding.EncodeToString(m.node.View().Auth.Trust().Current.Peer)
	m.stop()
	check(t, filepath.WalkDir(m.dataDir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && filepath.Dir(path) != m.keyDir() {
			files[path], err = os.ReadFile(path)
		}
		return err
	}))
	certificates := 0
	for name, content := range files {
		if bytes.Contains(content, []byte(trusted)) {
			certificates++
		}
		for _, key := range keys {
			for _, form := range []string{string(key), base64.StdEncoding.EncodeToString(key), hex.EncodeToString(key)} {
				if bytes.Contains(content, []byte(form)) {
					t.Errorf("%s holds a private key", name)
				}
			}
		}
	}
	if certificates < 2 {
		t.Errorf("the search found the CA's certificate in only %d files, so it would miss a key too", certificates)
	}
}

func TestLineageDropsItsOldestCA(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 1)
	m := c.members[0]
	forgotten := m.enrollHost("forgotten")
	c.advanceTo(enroll.Steady)
	oldest := m.enrollHost("oldest")
	for range maxLineage - 1 {
		c.advanceTo(enroll.Steady)
	}
	if n := len(c.settle().Trust.Lineage); n != maxLineage {
		t.Errorf("the lineage has %d certificates, want %d", n, maxLineage)
	}
	oldest.renew()
	if _, err := forgotten.Renew(soon(t)); err == nil || !strings.Contains(err.Error(), "CA is different") {
		t.Errorf("after %d missed rotations, renewing returned %v", maxLineage, err)
	}
	m.restart() // the shortened lineage must load
	c.settle()
}

func TestConcurrentOperatorsAdvanceOnce(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	for _, want := range []enroll.Phase{enroll.Trusting, enroll.Issuing, enroll.Steady} {
		from := c.settle().Trust.Generation
		var wg sync.WaitGroup
		for _, m := range slices.Repeat(c.members, 2) {
			wg.Go(func() {
				if _, err := m.advance(enroll.AdvanceRequest{Generation: from}); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if got := c.settle().Trust; got.Phase != want || got.Generation != from+1 {
			t.Fatalf("from generation %d, reached %d in phase %q; want phase %q", from, got.Generation, got.Phase, want)
		}
	}
}

func TestRotationSurvivesTheLossOfItsNewKeys(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 3)
	m, lost := c.members[0], c.members[2]
	// The member neither stores its new keys nor sends them.
	lost.idle, lost.tune = true, func(cfg *Config) { cfg.PeersAuthenticated = false }
	lost.restart()
	check(t, lost.node.WaitReady(soon(t)))
	check(t, lost.startRotation(soon(t), self, lost.node.View().Auth.Trust()))
	first := lost.node.View().Auth.Trust()
	lost.stop()
	eventually(t, func() error {
		s, err := try(m, enrolladmin.TrustAdvance, enroll.AdvanceRequest{Generation: first.Generation, SkipLagging: true})
		if err == nil && !strings.Contains(lagging(s, "member:m1"), "cannot ask m3") {
			err = fmt.Errorf("these lag: %+v", s.Lagging)
		}
		return err
	})
	c.remove(lost)
	s := c.settle()
	if s.Trust.Phase != enroll.Trusting || bytes.Equal(s.Trust.Other.Client, first.Other.Client) {
		t.Fatalf("the rotation did not start again: phase %q", s.Trust.Phase)
	}
	c.advanceTo(enroll.Steady)
}

func TestRemovedMemberIsExposedUntilTheNextRotation(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	m, m3 := c.members[0], c.add()
	token := m.token(enroll.Member, "", 1)
	key := m3.enrollMember(token)
	m3.join()
	c.settle()
	if _, err := try(m, enrolladmin.IdentityRevoke, "member:m3"); err == nil || !strings.Contains(err.Error(), "member remove") {
		t.Errorf("revoking a member of the cluster returned %v", err)
	}
	c.remove(m3)
	// The refusal does not depend on whether the leader has revoked the identity yet.
	if r := m.send(key, redeeming(token, "m3")); r.Member != nil || !r.Refusal.Final() {
		t.Errorf("repeating the spent token returned %v", r.Refusal)
	}
	if s := c.settle(); !slices.Equal(s.Exposed, []string{"m3"}) || m.node.View().Auth.Identity("member:m3").Revoked == 0 {
		t.Errorf("after the removal, %v are exposed", s.Exposed)
	}
	// Its successor takes the name, and the old directory still has the keys.
	successor := c.add()
	successor.enrollMember(m.token(enroll.Member, "m3", 1))
	successor.join()
	if s := c.advanceTo(enroll.Issuing); !slices.Equal(s.Exposed, []string{"m3"}) {
		t.Errorf("while the old CA is trusted, %v are exposed", s.Exposed)
	}
	if s := c.advanceTo(enroll.Steady); len(s.Exposed) > 0 {
		t.Errorf("after the rotation, %v are exposed", s.Exposed)
	}
}

func TestTokenCreatedRightAfterARemovalEnrollsTheSuccessor(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 1)
	m, m2 := c.members[0], c.add()
	m2.enrollMember(m.token(enroll.Member, "", 1))
	m2.join()
	c.settle()
	m.syncing <- struct{}{} // the leader is slow to notice the removal
	_, err := m.node.RemoveMember(soon(t), m2.node.ID())
	check(t, err)
	m2.stop()
	c.members = c.members[:1]
	token := m.token(enroll.Member, "m2", 1)
	<-m.syncing
	check(t, m.sync(soon(t)))
	c.add().enrollMember(token)
}

func TestMemberThatEnrollsDuringARotationHoldsItUpUntilItJoins(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 1)
	m := c.members[0]
	s := c.advanceTo(enroll.Trusting)
	absent := &member{c: c, name: "absent", dataDir: t.TempDir()}
	token, m2 := m.token(enroll.Member, "", 2), c.add()
	m2.enrollMember(token)
	key := absent.enrollMember(token)
	check(t, m.sync(soon(t)))
	s = must.Get(m.advance(enroll.AdvanceRequest{Generation: s.Trust.Generation, SkipLagging: true}))
	if s.Trust.Phase != enroll.Trusting || !strings.Contains(lagging(s, "member:m2"), "not joined") || len(s.Exposed) > 0 {
		t.Fatalf("the phase is %q, %v are exposed, and these lag: %+v", s.Trust.Phase, s.Exposed, s.Lagging)
	}
	m2.join()
	admin(m, enrolladmin.IdentityRevoke, "member:absent")
	if r := m.send(key, redeeming(token, "absent")); r.Member != nil || !r.Refusal.Final() {
		t.Errorf("a revoked member's repeat returned %v", r.Refusal)
	}
	// It was given the new keys too, so only another rotation helps.
	if s = c.advanceTo(enroll.Steady); !slices.Equal(s.Exposed, []string{"absent"}) {
		t.Errorf("after the rotation, %v are exposed", s.Exposed)
	}
}

func TestWipedMemberEnrollsAgainUnderItsName(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 3)
	m, wiped := c.members[0], c.members[2]
	token := m.token(enroll.Member, "m3", 1)
	wiped.stop()
	again := &member{c: c, name: "m3", dataDir: t.TempDir()}
	again.enrollMember(token)
	c.remove(wiped) // as joining does
	for _, m := range c.members {
		eventually(t, func() error { return m.sync(soon(t)) })
	}
	c.members = append(c.members, again)
	again.join()
	if s := c.settle(); len(s.Exposed) > 0 || m.node.View().Auth.Identity("member:m3").Token != token.ID {
		t.Errorf("%v are exposed, and the identity is %+v", s.Exposed, m.node.View().Auth.Identity("member:m3"))
	}
}

func TestMemberThatIsAddedBackWithARevokedKeyTakesANewOne(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 3)
	old := c.members[2]
	revoked := enroll.KeyOf(old.serverCertificate())
	c.remove(old)
	c.settle()
	again := c.add()
	check(t, os.Rename(old.keyDir(), again.keyDir()))
	again.join()
	c.settle()
	if key := enroll.KeyOf(again.serverCertificate()); key == revoked || !c.members[0].node.View().Auth.Admits("member:m3", key) {
		t.Error("the member's new key is not listed")
	}
}

func TestMemberRenewsItsOwnCertificatesWithoutAQuorum(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	m := c.members[0]
	admin(m, enrolladmin.TrustLifetime, keyring.MinLifetime)
	c.settle()
	first := m.serverCertificate()
	if left := time.Until(first.NotAfter); left > keyring.MinLifetime {
		t.Fatalf("after the change of the lifetime, the certificate lasts %v", left)
	}
	c.members[1].stop()
	eventually(t, func() error {
		if !m.serverCertificate().NotAfter.After(first.NotAfter) {
			return errors.New("the certificate was not renewed")
		}
		return nil
	})
	check(t, m.Problem())
}
