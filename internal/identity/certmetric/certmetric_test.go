package certmetric

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

var now = time.Now().Truncate(time.Second)

func day(n int) time.Time { return now.Add(time.Duration(n) * 24 * time.Hour) }

// newCertificate returns a certificate that expires in the given number of days. Certificates with
// the same seed have the same key.
func newCertificate(t *testing.T, seed byte, days int) *x509.Certificate {
	t.Helper()
	key := ed25519.NewKeyFromSeed(append(make([]byte, ed25519.SeedSize-1), seed))
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: day(days - 30), NotAfter: day(days)}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func replaceFile(t *testing.T, path string, certs ...*x509.Certificate) {
	t.Helper()
	text := []byte("\ufeff")
	for _, c := range certs {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

func TestCollectorReportsTheFirstExpiryOfEachUse(t *testing.T) {
	var c Collector
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(&c)
	for _, days := range []int{9, 3, 5} {
		cert := newCertificate(t, 1, days)
		c.Add(Server, func() *x509.Certificate { return cert })
		c.AddFailures(func() uint64 { return 2 })
	}
	c.Add(Client, ChainFile(""))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]int64{
		"muster_certificate_expiry_timestamp_seconds": day(3).Unix(),
		"muster_certificate_start_timestamp_seconds":  day(-27).Unix(),
		"muster_certificate_renewal_failures_total":   6,
	}
	if len(families) != len(want) {
		t.Errorf("got %d metrics, want %d", len(families), len(want))
	}
	for _, f := range families {
		if m := f.GetMetric(); len(m) != 1 || int64(m[0].GetGauge().GetValue()+m[0].GetCounter().GetValue()) != want[f.GetName()] {
			t.Errorf("%s: got %v, want %d", f.GetName(), m, want[f.GetName()])
		}
	}
}

func TestChainFileFollowsValidReplacements(t *testing.T) {
	path := filepath.Join(t.TempDir(), "client.crt")
	f := ChainFile(path)
	if f() != nil {
		t.Fatal("a missing file has a certificate")
	}
	for _, step := range []struct {
		name  string
		chain []*x509.Certificate
		want  int
	}{
		{"first", []*x509.Certificate{newCertificate(t, 1, 5)}, 5},
		{"invalid", nil, 5},
		{"renewed", []*x509.Certificate{newCertificate(t, 1, 40)}, 40},
		{"intermediate expires first", []*x509.Certificate{newCertificate(t, 1, 40), newCertificate(t, 2, 7)}, 7},
	} {
		replaceFile(t, path, step.chain...)
		if got := f().NotAfter; !got.Equal(day(step.want)) {
			t.Errorf("%s: got %v, want %v", step.name, got, day(step.want))
		}
	}
}

func TestNextCASkipsObsoleteEntries(t *testing.T) {
	for name, c := range map[string]struct {
		cas  []*x509.Certificate
		want int
	}{
		"first of two": {[]*x509.Certificate{newCertificate(t, 1, 90), newCertificate(t, 2, 5)}, 5},
		"one expired":  {[]*x509.Certificate{newCertificate(t, 1, -1), newCertificate(t, 2, 90)}, 90},
		"issued again": {[]*x509.Certificate{newCertificate(t, 1, 5), newCertificate(t, 1, 90)}, 90},
		"all expired":  {[]*x509.Certificate{newCertificate(t, 1, -9), newCertificate(t, 2, -1)}, -1},
	} {
		if got := NextCA(c.cas, now).NotAfter; !got.Equal(day(c.want)) {
			t.Errorf("%s: got %v, want %v", name, got, day(c.want))
		}
	}
}
