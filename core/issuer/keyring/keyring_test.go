package keyring

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

// rotation returns the keyrings of generations 1 to 4, which span one rotation. Each has all keys.
func rotation(t *testing.T) []enroll.Keyring {
	t.Helper()
	first := must.Get(Create(t.TempDir()))
	next, keys, err := NewAuthority()
	if err != nil {
		t.Fatal(err)
	}
	keys = append(keys, first.Export().Keys...)
	steady := first.Trust()
	trusting := steady
	trusting.Generation, trusting.Phase, trusting.Other = 2, enroll.Trusting, &next
	link := must.Get(first.ClientCA().CrossSign(must.Get(x509.ParseCertificate(next.Client))))
	issuing := enroll.Trust{
		Generation: 3, Phase: enroll.Issuing, Current: next, Other: &steady.Current,
		Lineage: [][]byte{steady.Current.Client, link.Raw}, Lifetime: steady.Lifetime,
	}
	done := issuing
	done.Generation, done.Phase, done.Other = 4, enroll.Steady, nil
	return []enroll.Keyring{{Trust: steady, Keys: keys}, {Trust: trusting, Keys: keys}, {Trust: issuing, Keys: keys}, {Trust: done, Keys: keys}}
}

var hosts = []string{"m1.example", "10.0.0.1", "0:0:0:0:0:0:0:1"}

func TestMemberFilesServeBothEndsOfConnections(t *testing.T) {
	t.Parallel()
	dir := Dir(t.TempDir())
	k := must.Get(Create(dir))
	if err := k.IssueMember("m1", hosts); err != nil {
		t.Fatal(err)
	}
	client, peer := MemberFiles(dir)
	for _, c := range []struct{ own, other pki.Config }{{client, peer}, {peer, client}} {
		leaf := must.Get(pki.Open(c.own)).Leaf()
		if leaf.Subject.CommonName != "member:m1" || !enroll.IsEnrolled(leaf) {
			t.Errorf("%s has the subject %s", c.own.Cert, leaf.Subject)
		}
		verify := func(caFile string, usage x509.ExtKeyUsage) error {
			roots := x509.NewCertPool()
			roots.AppendCertsFromPEM(must.Get(os.ReadFile(caFile)))
			_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "::1", KeyUsages: []x509.ExtKeyUsage{usage}})
			return err
		}
		if err := errors.Join(verify(c.own.CA, x509.ExtKeyUsageServerAuth), verify(c.own.CA, x509.ExtKeyUsageClientAuth)); err != nil {
			t.Error(err)
		}
		if verify(c.other.CA, x509.ExtKeyUsageClientAuth) == nil {
			t.Errorf("%s accepts %s", c.other.CA, c.own.Cert)
		}
	}
	for _, name := range append(must.Get(filepath.Glob(dir+"/*")), dir) {
		if mode := must.Get(os.Stat(name)).Mode(); mode.Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, mode)
		}
	}
	if _, err := Create(dir); !errors.Is(err, os.ErrExist) {
		t.Errorf("a second Create returned %v", err)
	}
}

func TestCertificatesAreReplacedOnlyForAReason(t *testing.T) {
	t.Parallel()
	steps, d := rotation(t), disk{vfs.NewMem(), "/pki"}
	k := must.Get(d.install(steps[0]))
	first := must.Get(k.Refresh("m1", hosts))
	if left := time.Until(first.Renew); left < DefaultLifetime*44/100 || left > DefaultLifetime*56/100 {
		t.Errorf("the first renewal is in %v", left)
	}
	check := func(what, name string, hosts []string, want bool) {
		t.Helper()
		if got := must.Get(k.Refresh(name, hosts)); got.Renewed != want || got.Key != first.Key {
			t.Errorf("%s: got %+v, want renewed = %v with the key %s", what, got, want, first.Key)
		}
	}
	check("the same hosts in another form", "m1", []string{"::1", "10.0.0.1", "m1.example", "m1.example"}, false)
	check("other hosts", "m1", hosts[:1], true)
	check("another name", "m2", hosts[:1], true)
	k = must.Get(d.install(steps[1]))
	check("a CA that is only trusted", "m2", hosts[:1], false)
	k = must.Get(d.install(steps[2]))
	check("another CA", "m2", hosts[:1], true)
	steps[3].Trust.Lifetime = int64(time.Hour)
	k = must.Get(d.install(steps[3]))
	check("another lifetime", "m2", hosts[:1], true)
	check("no change", "m2", hosts[:1], false)
	if err := d.write(peerCertFile, []byte("damaged")); err != nil {
		t.Fatal(err)
	}
	check("a damaged file", "m2", hosts[:1], true)
}

func TestCrashAtAnyStepLeavesAUsableKeyring(t *testing.T) {
	t.Parallel()
	steps := rotation(t)
	for stop, finished := int64(1), false; !finished; stop++ {
		mem := vfs.NewMem()
		failing := disk{vfs.NewFault(mem, func(op vfs.Op) error {
			if op.Seq >= stop {
				return errors.New("power cut")
			}
			return nil
		}), "/data/pki"}
		var stored uint64
		var key enroll.Digest
		for _, step := range steps {
			k, err := failing.install(step)
			if err != nil {
				break
			}
			stored = step.Trust.Generation
			issued, err := k.Refresh("m1", hosts)
			if err != nil {
				break
			}
			key, finished = issued.Key, stored == 4
		}
		mode := []vfs.CrashMode{vfs.CrashDrop, vfs.CrashRandom, vfs.CrashTorn, vfs.CrashKeep}[stop%4]
		k, err := disk{mem.Crash(rand.New(rand.NewPCG(1, uint64(stop))), mode), failing.dir}.open()
		if stored == 0 && errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil || k.Trust().Generation < stored {
			t.Fatalf("after operation %d, with generation %d stored: %v", stop, stored, err)
		}
		if issued, err := k.Refresh("m1", hosts); err != nil || key != "" && issued.Key != key {
			t.Fatalf("after operation %d: got %+v, %v; want the key %s", stop, issued, err, key)
		}
	}
}

func TestRetiringACADeletesItsKeys(t *testing.T) {
	t.Parallel()
	steps, dir := rotation(t), t.TempDir()
	old := must.Get(Install(dir, steps[0])).Export().Keys
	for _, step := range steps[1:] {
		must.Get(Install(dir, step))
	}
	for _, name := range must.Get(filepath.Glob(dir + "/*")) {
		for _, key := range old {
			if bytes.Contains(must.Get(os.ReadFile(name)), []byte(base64.StdEncoding.EncodeToString(key))) {
				t.Errorf("%s still holds a retired key", name)
			}
		}
	}
	if n := len(must.Get(Open(dir)).Export().Keys); len(old) != 2 || n != 2 {
		t.Errorf("the keyring had %d keys and has %d, want 2 and 2", len(old), n)
	}
}

func TestInstallLosesNoKeys(t *testing.T) {
	t.Parallel()
	steps, foreign, dir := rotation(t), rotation(t), t.TempDir()
	want := must.Get(Install(dir, steps[2])).Export()
	edited := func(edit func(*enroll.Keyring)) enroll.Keyring {
		k := steps[3]
		edit(&k)
		return k
	}
	ancestor := steps[0]
	ancestor.Trust.Generation = 99 // as in a restored cluster whose lifetime was changed often
	for name, c := range map[string]struct {
		in      enroll.Keyring
		problem string
	}{
		"earlier":        {steps[1], ""},
		"ancestor":       {ancestor, ""},
		"foreign":        {foreign[3], "another cluster"},
		"wrong keys":     {edited(func(k *enroll.Keyring) { k.Keys = foreign[0].Keys }), "is missing"},
		"damaged key":    {edited(func(k *enroll.Keyring) { k.Keys = [][]byte{{1}} }), "PKCS #8"},
		"no lineage":     {edited(func(k *enroll.Keyring) { k.Trust.Lineage = nil }), "lineage"},
		"forged lineage": {edited(func(k *enroll.Keyring) { k.Trust.Lineage = [][]byte{k.Trust.Lineage[0], k.Trust.Current.Client} }), "lineage"},
		"phase":          {edited(func(k *enroll.Keyring) { k.Trust.Phase = enroll.Issuing }), "phase"},
		"lifetime":       {edited(func(k *enroll.Keyring) { k.Trust.Lifetime = 1 }), "lifetime"},
	} {
		_, err := Install(dir, c.in)
		if (err == nil) != (c.problem == "") || err != nil && !strings.Contains(err.Error(), c.problem) {
			t.Errorf("%s: got %v, want %q", name, err, c.problem)
		}
		if !reflect.DeepEqual(must.Get(Open(dir)).Export(), want) {
			t.Fatalf("%s: the keyring changed", name)
		}
	}
}

func TestUnreadableKeyringIsKeptAndExplained(t *testing.T) {
	t.Parallel()
	steps, dir := rotation(t), t.TempDir()
	must.Get(Install(dir, steps[0]))
	file := filepath.Join(dir, keyringFile)
	good := must.Get(os.ReadFile(file))
	for want, content := range map[string][]byte{
		"muster pki import": good[:len(good)-20],
		"newer release":     []byte(`{"version":2,"keys":{}}`),
	} {
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		_, openErr := Open(dir)
		_, installErr := Install(dir, steps[1])
		for _, err := range []error{openErr, installErr} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		if !slices.Equal(must.Get(os.ReadFile(file)), content) {
			t.Error("the file was overwritten")
		}
	}
}
