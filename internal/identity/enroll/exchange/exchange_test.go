package exchange

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func plaintextServer(t *testing.T) string {
	return enrolltest.Listen(t, func(c net.Conn) {
		io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\n")
		io.Copy(io.Discard, c)
	})
}

func tlsServer(t *testing.T, ca *enrolltest.CA, protocols ...string) string {
	cfg := &tls.Config{Certificates: []tls.Certificate{ca.Leaf(pkix.Name{}, x509.ExtKeyUsageServerAuth)}, NextProtos: protocols}
	return enrolltest.Listen(t, func(c net.Conn) { io.Copy(io.Discard, tls.Server(c, cfg)) })
}

func TestStrangersGetNoSecretAndEndTheEnrollment(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	foreign := enrolltest.Start(t, enrolltest.NewCA(nil))
	for address, want := range map[string]error{
		foreign.Address:                    errForeign,
		plaintextServer(t):                 errPlaintext,
		tlsServer(t, ca):                   errNoProtocol,
		tlsServer(t, ca, "h2", "http/1.1"): errNoProtocol,
	} {
		_, err := Enroll(t.Context(), enroll.NewToken(ca.Pin(), enroll.Client, "ann", []string{address}), enrolltest.NewKey(), "", nil)
		if r, ok := errors.AsType[*enroll.Refusal](err); !ok || r.Code != enroll.ForeignCluster || !strings.Contains(r.Message, address+": "+want.Error()) {
			t.Errorf("got %v, want a final refusal with %q", err, want)
		}
	}
	if calls := foreign.Calls(); len(calls) > 0 {
		t.Errorf("the foreign member received %v", calls)
	}
}

func TestBadAddressesDoNotStallTheEnrollment(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	good, busy, hung := enrolltest.Start(t, ca), enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	busy.SetAnswer(enrolltest.Refuse(enroll.Unavailable))
	hung.SetAnswer(func(enrolltest.Call, *enroll.Response) bool { <-t.Context().Done(); return false })
	token := good.Token()
	token.Addresses = append(token.Addresses, busy.Address, hung.Address, enrolltest.Silent(t), enrolltest.Broken(t),
		plaintextServer(t), enrolltest.Start(t, enrolltest.NewCA(nil)).Address)
	// The deadline is shorter than the time after which one address is given up.
	ctx, cancel := context.WithTimeout(t.Context(), handshakeTimeout-time.Second)
	defer cancel()
	errs := make(chan error)
	for range 10 { // the order is random
		go func() {
			_, err := Enroll(ctx, token, enrolltest.NewKey(), "ann", nil)
			errs <- err
		}()
	}
	for range 10 {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
}

func TestAForeignMemberIsNotFinalWhileAnotherAddressIsDown(t *testing.T) {
	t.Parallel()
	token := enrolltest.Start(t, enrolltest.NewCA(nil)).Token()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var rounds atomic.Int32
	down := enrolltest.Listen(t, func(net.Conn) {
		if rounds.Add(1) == 2 {
			cancel()
		}
	})
	token.Pin, token.Addresses = enroll.Sum(nil), append(token.Addresses, down)
	_, err := Enroll(ctx, token, enrolltest.NewKey(), "ann", nil)
	if e, ok := errors.AsType[*UnansweredError](err); !ok || e.Sent || !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), errForeign.Error()) {
		t.Errorf("got %v, want an unsent request, and both causes", err)
	}
}

func TestEnrollRepeatsAfterALostAnswer(t *testing.T) {
	t.Parallel()
	m := enrolltest.Start(t, enrolltest.NewCA(nil))
	m.SetAnswer(func(enrolltest.Call, *enroll.Response) bool { return len(m.Calls()) > 1 })
	r, err := Enroll(t.Context(), m.Token(), enrolltest.NewKey(), "ann", nil)
	if calls := m.Calls(); err != nil || len(calls) != 2 || !calls[0].Key.Equal(calls[1].Key) || r.Name != "ann" || r.LocalAddr == nil {
		t.Errorf("got %+v, %v after %d calls", r, err, len(calls))
	}
}

func TestTrustFlowsOnlyFromOldCAsToNewOnes(t *testing.T) {
	first := enrolltest.NewCA(nil)
	second := enrolltest.NewCA(first)
	third := enrolltest.NewCA(second)
	chain := func(ca *enrolltest.CA, usage x509.ExtKeyUsage, extra ...*x509.Certificate) (c Chain) {
		for _, der := range ca.Leaf(pkix.Name{}, usage).Certificate {
			cert, err := x509.ParseCertificate(der)
			if err != nil {
				t.Fatal(err)
			}
			c = append(c, cert)
		}
		return append(c, extra...)
	}
	const server, client = x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	key := enrolltest.NewKey()
	host := first.Sign(x509.Certificate{Subject: enroll.Subject(enroll.Agent, "h")}, key.Public())
	for name, c := range map[string]struct {
		chain Chain
		pin   *enrolltest.CA
		want  bool
	}{
		"same CA":               {chain(third, server), third, true},
		"two rotations later":   {chain(third, server), first, true},
		"retired CA":            {chain(first, server, second.Cert), second, false},
		"appended pinned CA":    {chain(enrolltest.NewCA(nil), server, first.Cert), first, false},
		"client's certificate":  {chain(first, client), first, false},
		"signed by a leaf":      {chain(&enrolltest.CA{Cert: host, Key: key}, server, host, first.Cert), first, false},
		"no certificate at all": {nil, first, false},
	} {
		if got := c.chain.DescendsFrom(c.pin.Pin()); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func machineOf(ca *enrolltest.CA, generation uint64, addresses ...string) Machine {
	return Machine{Kind: enroll.Client, Name: "ann", Key: enrolltest.NewKey(), Addresses: addresses, Pins: []enroll.Digest{ca.Pin()}, Generation: generation}
}

func TestRenewRejectsWrongResponses(t *testing.T) {
	t.Parallel()
	ca, later := enrolltest.NewCA(nil), time.Now().Add(time.Hour)
	m := enrolltest.Start(t, ca)
	for want, spoil := range map[string]func(enrolltest.Call, *enroll.Response){
		"for another key": func(c enrolltest.Call, r *enroll.Response) {
			*r = ca.Issue(c.Kind, c.Name, enrolltest.NewKey().Public(), later)
		},
		`name "bob"`:      func(c enrolltest.Call, r *enroll.Response) { *r = ca.Issue(c.Kind, "bob", c.Key, later) },
		`for "link:ann"`:  func(c enrolltest.Call, r *enroll.Response) { *r = ca.Issue(enroll.Link, c.Name, c.Key, later) },
		"not from one of": func(_ enrolltest.Call, r *enroll.Response) { r.CAs = [][]byte{enrolltest.NewCA(nil).Cert.Raw} },
		"is invalid":      func(_ enrolltest.Call, r *enroll.Response) { r.Certificate = nil },
		"too large":       func(_ enrolltest.Call, r *enroll.Response) { r.Certificate = make([]byte, enroll.MaxResponse) },
	} {
		m.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool { spoil(c, r); return true })
		if _, err := machineOf(ca, 1, m.Address).Renew(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestRenewGoesBackOnlyToAConfirmedGeneration(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	lagging, current := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	current.Change(func(s *enrolltest.State) { s.Generation = 2 })
	for range 10 {
		if r, err := machineOf(ca, 2, lagging.Address, current.Address).Renew(t.Context()); err != nil || r.Generation != 2 {
			t.Fatalf("got generation %d, %v; want 2", r.Generation, err)
		}
	}
	if _, err := machineOf(ca, 2, lagging.Address).Renew(t.Context()); err == nil {
		t.Error("the lagging member's answer was accepted")
	}
	lagging.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool { r.Confirmed = c.Generation == 2; return true })
	if r, err := machineOf(ca, 2, lagging.Address).Renew(t.Context()); err != nil || r.Generation != 1 {
		t.Errorf("after a restore: got generation %d, %v; want 1", r.Generation, err)
	}
}

func FuzzResponse(f *testing.F) {
	key := enrolltest.NewKey()
	valid, _ := json.Marshal(enrolltest.NewCA(nil).Issue(enroll.Client, "ann", key.Public(), time.Now()))
	for _, seed := range []string{string(valid), `{"refusal":{"code":"x","message":"\u001b[2J"}}`, `{"refusal":{}}`, `{"member":{}}`, "null"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		r, err := parseResponse(line)
		if err != nil {
			if err.Error() == "" || strings.Contains(err.Error(), "\x1b") {
				t.Fatalf("unprintable error %q", err)
			}
			return
		}
		issued, err := Check(&r, enroll.Client, key.Public())
		if err == nil && (!key.PublicKey.Equal(issued.Certificate.PublicKey) || issued.Certificate.CheckSignatureFrom(issued.Issuer) != nil) {
			t.Fatalf("accepted %s", line)
		}
	})
}
