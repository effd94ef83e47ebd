package issuer

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// send makes one request, with a certificate that claims to be root's.
func (m *member) send(key crypto.Signer, request any) (r enroll.Response) {
	t := m.c.t
	t.Helper()
	line, raw := request.(string)
	if !raw {
		line = string(must.Get(json.Marshal(request)))
	}
	claim := &x509.Certificate{DNSNames: []string{"m1"}, IsCA: true, BasicConstraintsValid: true}
	claim.Subject.CommonName = "root"
	conn, err := tls.Dial("tcp", m.address, &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{enroll.Protocol},
		Certificates: []tls.Certificate{{Certificate: [][]byte{
			must.Get(x509.CreateCertificate(rand.Reader, claim, claim, key.Public(), key)),
		}, PrivateKey: key}},
	})
	check(t, err)
	defer conn.Close()
	must.Get(conn.Write([]byte(line + "\n")))
	check(t, json.NewDecoder(conn).Decode(&r))
	return r
}

func redeeming(token enroll.Token, name string) enroll.Request {
	return enroll.Request{Kind: token.Kind, Name: name, Token: token.ID, Secret: token.Secret}
}

func codeIn(r enroll.Response) enroll.Code {
	if r.Refusal == nil {
		return ""
	}
	return r.Refusal.Code
}

func TestTheMemberChoosesWhatACertificateSays(t *testing.T) {
	slot.Parallel(t)
	m := newCluster(t, 1).members[0]
	key, token, revision := must.Get(newKey()), m.token(enroll.Agent, "", 1), m.node.View().Auth.Revision
	r := m.send(key, redeeming(token, "root"))
	cert := must.Get(exchange.Check(&r, enroll.Agent, key.Public())).Certificate
	if cert.Subject.CommonName != "agent:root" || cert.IsCA || len(cert.DNSNames)+len(cert.IPAddresses) > 0 ||
		!slices.Equal(cert.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}) {
		t.Errorf("got a certificate for %s, names %v, usages %v", cert.Subject, cert.DNSNames, cert.ExtKeyUsage)
	}
	if r.Member != nil || !slices.Equal(r.Endpoints, []string{"https://" + m.address}) {
		t.Errorf("got the member response %v and the endpoints %v", r.Member != nil, r.Endpoints)
	}
	v := m.node.View()
	if !v.Auth.Admits("agent:root", enroll.KeyOf(cert)) || v.Auth.Revision != revision {
		t.Errorf("the identity is %+v, and the auth revision went from %d to %d", v.Auth.Identity("agent:root"), revision, v.Auth.Revision)
	}
	if again := m.send(key, redeeming(token, "root")); again.Certificate == nil || m.node.View().Auth != v.Auth {
		t.Errorf("repeating the request returned %v, or changed the state", again.Refusal)
	}
	if n := testutil.ToFloat64(m.metrics.enrollments.WithLabelValues("agent")); n != 1 {
		t.Errorf("%v enrollments were counted", n)
	}
}

func TestRefusalsAreClearAndLeaveNoLogEntry(t *testing.T) {
	slot.Parallel(t)
	m := newCluster(t, 1).members[0]
	spent, revoked, valid := m.token(enroll.Agent, "", 1), m.token(enroll.Agent, "", 1), m.token(enroll.Agent, "", 1)
	expired := must.Get(enroll.ParseToken(
		admin(m, enrolladmin.TokenCreate, enroll.TokenRequest{Kind: enroll.Agent, Uses: 1, TTL: 1}).Token,
	))
	m.send(must.Get(newKey()), redeeming(spent, "taken"))
	admin(m, enrolladmin.TokenRevoke, revoked.ID)
	gone := m.enrollHost("gone")
	admin(m, enrolladmin.IdentityRevoke, "agent:gone")
	wrong, asMember := valid, valid
	wrong.Secret, asMember.Kind = spent.Secret, enroll.Member
	fresh := must.Get(newKey())

	// A member learns the time from the log, so the first use of an expired token may add an entry.
	eventually(t, func() error {
		if v := m.node.View(); v.MaxTime < v.Auth.Grant(expired.ID).Expires {
			return fmt.Errorf("the cluster's time is too early (%s)", codeIn(m.send(fresh, redeeming(expired, "h"))))
		}
		return nil
	})
	index := m.node.View().Index
	for name, c := range map[string]struct {
		key     crypto.Signer
		request any
		want    enroll.Code
	}{
		"spent":        {fresh, redeeming(spent, "h"), enroll.TokenSpent},
		"expired":      {fresh, redeeming(expired, "h"), enroll.TokenExpired},
		"revoked":      {fresh, redeeming(revoked, "h"), enroll.TokenRevoked},
		"wrong secret": {fresh, redeeming(wrong, "h"), enroll.TokenUnknown},
		"other kind":   {fresh, redeeming(asMember, "h"), enroll.TokenMismatch},
		"taken name":   {fresh, redeeming(valid, "taken"), enroll.NameTaken},
		"bad name":     {fresh, redeeming(valid, "a\nb"), enroll.Malformed},
		"other curve": {
			must.Get(ecdsa.GenerateKey(elliptic.P384(), rand.Reader)), redeeming(valid, "h"), enroll.Malformed,
		},
		"unknown renewal": {fresh, enroll.Request{Kind: enroll.Agent, Name: "taken"}, enroll.IdentityUnknown},
		"revoked renewal": {gone.Key, enroll.Request{Kind: enroll.Agent, Name: "gone"}, enroll.IdentityRevoked},
		"member renewal":  {fresh, enroll.Request{Kind: enroll.Member, Name: "m1"}, enroll.Malformed},
		"token as text":   {fresh, valid.Encode(), enroll.Malformed},
		"token as ID":     {fresh, enroll.Request{Kind: enroll.Agent, Name: "h", Token: valid.Encode()}, enroll.TokenUnknown},
		"oversized":       {fresh, strings.Repeat("x", 3*enroll.MaxRequest), enroll.Malformed},
	} {
		if r := m.send(c.key, c.request); codeIn(r) != c.want || r.Certificate != nil || r.Member != nil {
			t.Errorf("%s: got %v (%s), want %s", name, r.Refusal, codeIn(r), c.want)
		}
	}
	if now := m.node.View().Index; now != index {
		t.Errorf("the refusals added %d log entries", now-index)
	}
	if n := testutil.ToFloat64(m.metrics.refusals.WithLabelValues(string(enroll.TokenUnknown))); n != 2 {
		t.Errorf("%v unknown tokens were counted", n)
	}
	log := m.output.String()
	for _, line := range []string{"created an enrollment token", "enrolled a machine", "revoked an enrollment token", "revoked an identity", "code=token-spent"} {
		if !strings.Contains(log, line) {
			t.Errorf("the log lacks %q", line)
		}
	}
	if strings.Contains(log, "muster1.") || strings.Contains(log, base64.StdEncoding.EncodeToString(spent.Secret)) {
		t.Errorf("the log holds a secret:\n%s", log)
	}
}

func TestFailuresDoNotLockOutHostsAtTheSameAddress(t *testing.T) {
	slot.Parallel(t)
	m := newCluster(t, 1).members[0]
	token, key := m.token(enroll.Agent, "", 1), must.Get(newKey())
	for m.limits.failures.take("127.0.0.1", failureInterval, time.Now().Add(time.Hour)) { // an hour's worth
	}
	wrong := token
	wrong.Secret = []byte("guess")
	for range 2 * logBurst {
		if r := m.send(key, redeeming(wrong, "h")); codeIn(r) != enroll.Unavailable {
			t.Fatalf("a throttled failure got %v", r.Refusal)
		}
	}
	if n := strings.Count(m.output.String(), "refused an enrollment request"); n < logBurst || n == 2*logBurst {
		t.Errorf("%d of %d refusals were logged", n, 2*logBurst)
	}
	for _, request := range []enroll.Request{redeeming(token, "h"), {Kind: enroll.Agent, Name: "h"}} {
		if r := m.send(key, request); r.Certificate == nil {
			t.Errorf("a valid request got %v", r.Refusal)
		}
	}
}

func TestWithoutAQuorumRenewalWorksAndNoRefusalIsFinal(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	m := c.members[0]
	h, token := m.enrollHost("h"), m.token(enroll.Agent, "", 1)
	c.members[1].stop()
	eventually(t, func() error {
		if m.node.Leader() != 0 {
			return errors.New("the member still has a leader")
		}
		return nil
	})
	if r, err := h.Renew(soon(t)); err != nil || r.Confirmed {
		t.Errorf("renewing returned %v, confirmed = %v", err, r.Confirmed)
	}
	unknown := token
	unknown.ID = "0123456789ab"
	for name, request := range map[string]enroll.Request{
		"enrollment":       redeeming(token, "other"),
		"unknown token":    redeeming(unknown, "other"),
		"unknown identity": {Kind: enroll.Agent, Name: "other"},
		"later generation": {Kind: enroll.Agent, Name: "h", Generation: 2},
		"report":           {Kind: enroll.Agent, Name: "h", Stored: &enroll.Stored{Generation: 2, NotAfter: 1}},
	} {
		if r := m.send(h.Key, request); codeIn(r) != enroll.Unavailable {
			t.Errorf("%s: got %v", name, r.Refusal)
		}
	}
}

func TestReportsCannotFloodTheLogOrClaimTheFuture(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 1)
	m := c.members[0]
	h := m.enrollHost("h")
	admin(m, enrolladmin.TrustLifetime, 24*time.Hour)
	c.settle()
	report := func(generation uint64, notAfter int64) enroll.Code {
		return codeIn(m.send(h.Key, enroll.Request{Kind: enroll.Agent, Name: "h", Stored: &enroll.Stored{Generation: generation, NotAfter: notAfter}}))
	}
	index := m.node.View().Index
	if future, forever := report(3, 1), report(2, 1<<62); future != enroll.Malformed || forever != enroll.Malformed {
		t.Errorf("impossible reports got %q and %q", future, forever)
	}
	if code := report(1, m.node.View().Auth.Identity("agent:h").NotAfter); code != "" || m.node.View().Index != index {
		t.Errorf("an unchanged report got %q, or a log entry", code)
	}
	for n := range 60 {
		report(uint64(1+n%2), int64(1+n))
	}
	if added := m.node.View().Index - index; added > 2*reportBurst+4 {
		t.Errorf("60 reports added %d log entries", added)
	}
	admin(m, enrolladmin.TrustLifetime, 48*time.Hour)
	h.renew()
	if c.settle().LaggingTotal != 0 {
		t.Error("the report of a new generation was dropped")
	}
}

// This test is not parallel, because its clients would delay the members of other tests by seconds.
func TestAThousandHostsEnrollAtOnceBesideOtherWrites(t *testing.T) {
	hosts := 1000
	if testing.Short() {
		hosts = 100
	}
	m := (&cluster{t: t, requestTimeout: patience}).create(1).members[0]
	token, start := m.token(enroll.Agent, "", hosts), time.Now()
	var enrolling, writing sync.WaitGroup
	for n := range hosts {
		enrolling.Go(func() {
			if _, err := exchange.Enroll(soon(t), token, must.Get(newKey()), fmt.Sprintf("h%04d", n), nil); err != nil {
				t.Error(err)
			}
		})
	}
	done, revision := make(chan struct{}), m.node.View().Auth.Revision
	writing.Go(func() {
		for {
			_, err := m.node.Propose(
				soon(t), machine.Put, must.Get(proto.Marshal(&pb.PutRequest{Key: []byte("k")})), "root", revision,
			)
			if err != nil {
				t.Errorf("a write failed: %v", err)
			}
			select {
			case <-done:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	})
	enrolling.Wait()
	close(done)
	writing.Wait()
	t.Logf("%d hosts enrolled in %v", hosts, time.Since(start))

	var names []string
	for q := (enroll.IdentityQuery{Prefix: "agent:"}); ; {
		page := admin(m, enrolladmin.IdentityList, q)
		for _, id := range page.Identities {
			names, q.After = append(names, id.Name), id.User()
		}
		if len(page.Identities) > pageSize {
			t.Errorf("a page has %d identities", len(page.Identities))
		}
		if !page.More {
			break
		}
	}
	if len(names) != hosts || len(sortedSet(names)) != hosts {
		t.Errorf("the pages list %d hosts", len(names))
	}
}

func TestConnectionsAreBoundedPerAddressAndInTotal(t *testing.T) {
	slot.Parallel(t)
	l := newLimits()
	fill := func(address string) (n int) {
		for ; l.connect(address); n++ {
		}
		return n
	}
	if a, b, c := fill("a"), fill("b"), fill("c"); a != maxConnections/2 || b != a || c != 0 {
		t.Errorf("three addresses got %d, %d and %d connections", a, b, c)
	}
	l.disconnect("a")
	if fill("c") != 1 {
		t.Error("a closed connection made no room")
	}
}

func FuzzRequest(f *testing.F) {
	f.Add([]byte(`{"kind":"agent","name":"web-1","token":"0123456789ab","secret":"c2VjcmV0"}` + "\n"))
	f.Add([]byte(`{"kind":"client","name":"a@b","stored":{"generation":1,"not_after":2}}` + "\n"))
	f.Add([]byte(`{"kind":"link","name":"\u001b","generation":-1}` + "\nnull\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		in := bytes.NewReader(b)
		r, err := readRequest(in)
		if read := len(b) - in.Len(); read > enroll.MaxRequest {
			t.Fatalf("%d bytes were read", read)
		}
		if err != nil {
			if bytes.Contains(b, []byte("\n")) && refusalCode(err) != enroll.Malformed || strings.ContainsAny(err.Error(), "\n\x1b") {
				t.Fatalf("got the error %q", err)
			}
			return
		}
		if kind, name, ok := enroll.ParseUser(enroll.User(r.Kind, r.Name)); !ok || kind != r.Kind || enroll.CheckName(kind, name) != nil || r.Token != "" && r.Stored != nil {
			t.Fatalf("accepted %+v", r)
		}
	})
}
