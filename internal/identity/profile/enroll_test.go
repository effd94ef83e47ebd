package profile

import (
	"bytes"
	"context"
	"crypto"
	"crypto/tls"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one with %q", err, text)
	}
}

func startMember(t *testing.T) *enrolltest.Member { return enrolltest.Start(t, enrolltest.NewCA(nil)) }

func newDir(t *testing.T) string { return filepath.Join(t.TempDir(), "p") }

func enrollAt(t *testing.T, m *enrolltest.Member, dir string) *Profile {
	t.Helper()
	p, err := Enroll(t.Context(), dir, m.Token(), "ann", nil)
	check(t, err)
	return p
}

func open(t *testing.T, dir string) *Profile {
	t.Helper()
	p, err := Open(dir)
	check(t, err)
	return p
}

// files returns the content of the files in dir.
func files(t *testing.T, dir string) map[string]string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	check(t, err)
	all := map[string]string{}
	for _, e := range entries {
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		check(t, err)
		all[e.Name()] = string(b)
	}
	return all
}

func writeFiles(t *testing.T, dir string, all map[string]string) {
	t.Helper()
	check(t, os.MkdirAll(dir, 0o700))
	for name, text := range all {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
}

// checkComplete checks that dir holds exactly a profile's files, and that they match.
func checkComplete(t *testing.T, dir string) {
	t.Helper()
	all := files(t, dir)
	if names := slices.Sorted(maps.Keys(all)); !slices.Equal(names, []string{caFile, certFile, keyFile, recordFile}) {
		t.Fatalf("the directory holds %v", names)
	}
	pair, err := tls.X509KeyPair([]byte(all[certFile]), []byte(all[keyFile]))
	check(t, err)
	s, err := load(dir)
	check(t, err)
	if !pair.Leaf.Equal(s.issued.Certificate) || all[caFile] != string(s.copies()[caFile]) {
		t.Error("the PEM files do not match profile.json")
	}
}

// revoke makes m refuse the current key of p.
func revoke(m *enrolltest.Member, p *Profile) {
	key := p.current().key.PublicKey
	m.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool {
		return !c.Key.Equal(&key) || enrolltest.Refuse(enroll.IdentityRevoked)(c, r)
	})
}

func TestEnrollStoresThenReportsAndIsSafeToRepeat(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	token := m.Token()
	p, err := Enroll(t.Context(), dir, token, "ann", nil)
	check(t, err)
	checkComplete(t, dir)
	want := enroll.Stored{Generation: 1, NotAfter: p.NotAfter().UnixNano()}
	if calls := m.Calls(); len(calls) != 2 || *calls[1].Stored != want || open(t, dir).NeedsWork() {
		t.Errorf("got calls %+v, want an enrollment and a recorded report", calls)
	}
	for _, token := range []enroll.Token{token, {}} {
		if again, err := Enroll(t.Context(), dir, token, "ann", nil); err != nil || !again.Certificate().Equal(p.Certificate()) || len(m.Calls()) != 2 {
			t.Errorf("repeating: got %v after %d calls", err, len(m.Calls()))
		}
	}
	if _, err := Enroll(t.Context(), newDir(t), enroll.Token{}, "ann", nil); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a token or a profile: got %v", err)
	}
}

func TestAFailedEnrollmentLeavesNothing(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	m.SetAnswer(enrolltest.Refuse(enroll.TokenSpent))
	foreign, unreachable := m.Token(), m.Token()
	foreign.Pin = enroll.Sum(nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for want, c := range map[string]struct {
		ctx   context.Context
		token enroll.Token
	}{"token-spent": {t.Context(), m.Token()}, "another cluster": {t.Context(), foreign}, "no member completed": {ctx, unreachable}} {
		home := t.TempDir()
		_, err := Enroll(c.ctx, filepath.Join(home, "a", "b"), c.token, "ann", nil)
		wantError(t, err, want)
		if left, _ := os.ReadDir(home); len(left) > 0 {
			t.Errorf("%s: %v is left", want, left)
		}
	}
}

func TestTheKeyOutlivesAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	ctx, cancel := context.WithCancel(t.Context())
	m.SetAnswer(func(c enrolltest.Call, _ *enroll.Response) bool {
		if text, _ := os.ReadFile(filepath.Join(dir, pendingFile)); !c.Key.Equal(parseKey(text).Public()) {
			t.Error("the key was not saved before the request")
		}
		cancel()
		return false
	})
	_, err := Enroll(ctx, dir, m.Token(), "ann", nil)
	wantError(t, err, "no member completed")
	// The refusal of another token says nothing about the key.
	m.SetAnswer(enrolltest.Refuse(enroll.TokenExpired))
	_, err = Enroll(t.Context(), dir, m.Token(), "ann", nil)
	wantError(t, err, "token-expired")
	pending := files(t, dir)

	m.SetAnswer(nil)
	p := enrollAt(t, m, dir)
	if !m.Calls()[0].Key.Equal(p.Certificate().PublicKey) {
		t.Error("the repeated enrollment used another key")
	}

	other := newDir(t)
	writeFiles(t, other, pending)
	revoke(m, p)
	if m.Calls()[0].Key.Equal(enrollAt(t, m, other).Certificate().PublicKey) {
		t.Error("a revoked pending key was kept")
	}
}

func TestAnExistingProfileIsReplacedOnlyIfRevoked(t *testing.T) {
	t.Parallel()
	m, foreign, dir := startMember(t), startMember(t), newDir(t)
	p := enrollAt(t, m, dir)
	key := files(t, dir)[keyFile]
	if enrollAt(t, m, dir).TokenID() != p.TokenID() || files(t, dir)[keyFile] != key {
		t.Fatal("a live identity was replaced")
	}

	revoke(m, p)
	before := files(t, dir)
	token := foreign.Token()
	kept, err := Enroll(t.Context(), dir, token, "ann", nil)
	if err != nil || kept.Trusts(token.Pin) || len(foreign.Calls()) > 0 {
		t.Errorf("a foreign token: got %v and %d calls", err, len(foreign.Calls()))
	}
	if is, err := kept.IsForeign(t.Context(), token); !is {
		t.Errorf("a foreign token beside a revoked identity is not recognized: %v", err)
	}
	m.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool {
		return enrolltest.Refuse(map[bool]enroll.Code{true: enroll.IdentityRevoked, false: enroll.TokenSpent}[c.Token == ""])(c, r)
	})
	wantError(t, enrollAt(t, m, dir).Problem(), "identity-revoked; enrolling again failed: refused: token-spent")
	if !maps.Equal(files(t, dir), before) {
		t.Error("a refused token changed the profile")
	}

	// The new token pins a CA that the profile has never seen.
	revoke(m, p)
	m.Change(func(s *enrolltest.State) { s.CA, s.Generation = enrolltest.NewCA(s.CA), 4 })
	if again := enrollAt(t, m, dir); again.Problem() != nil || files(t, dir)[keyFile] == key {
		t.Errorf("a revoked identity was not replaced: %v", again.Problem())
	}
	checkComplete(t, dir)
}

func TestARefusedTokenForTheOwnNameIsReportedOnce(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	used := enrollAt(t, m, dir).TokenID()
	m.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool {
		return c.Token == "" || enrolltest.Refuse(enroll.TokenExpired)(c, r)
	})
	token := m.Token()
	token.Name = "ann"
	var log bytes.Buffer
	for range 3 {
		p, err := Enroll(t.Context(), dir, token, "", slog.New(slog.NewTextHandler(&log, nil)))
		check(t, err)
		if p.TokenID() != used || p.Refusal(token.ID) == nil || p.Problem() != nil {
			t.Errorf("got the token %s, the refusal %v and the problem %v", p.TokenID(), p.Refusal(token.ID), p.Problem())
		}
	}
	if text := log.String(); strings.Count(text, "\n") != 1 || !strings.Contains(text, "token-expired") {
		t.Errorf("got the log %q, want one refusal", text)
	}
}

func TestEnrollOverwritesNoOtherFiles(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	manual := map[string]string{keyFile: "a manually issued key"}
	writeFiles(t, dir, manual)
	_, err := Enroll(t.Context(), dir, m.Token(), "ann", nil)
	wantError(t, err, "is not part of a profile")
	if !maps.Equal(files(t, dir), manual) || len(m.Calls()) > 0 {
		t.Error("the directory changed, or the token was used")
	}
}

func TestConcurrentWritersShareOneProfile(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	token := m.Token()
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			p, err := Enroll(t.Context(), dir, token, "ann", nil)
			for i := 0; i < 3 && err == nil; i++ {
				if err = p.Renew(t.Context()); err == nil {
					p, err = Open(dir)
				}
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	checkComplete(t, dir)
	if n := len(slices.DeleteFunc(m.Calls(), func(c enrolltest.Call) bool { return c.Token == "" })); n != 1 {
		t.Errorf("the token was used %d times", n)
	}
}

func TestCreateResumesWithTheSameKey(t *testing.T) {
	t.Parallel()
	ca, dir := enrolltest.NewCA(nil), newDir(t)
	var first crypto.PublicKey
	_, err := Create(dir, enroll.Client, func(key crypto.PublicKey) (enroll.Response, error) {
		first = key
		return enroll.Response{}, errors.New("no leader")
	})
	wantError(t, err, "no leader")
	issue := func(key crypto.PublicKey) (enroll.Response, error) {
		r := ca.Issue(enroll.Client, "admin", key, time.Now().Add(time.Hour))
		r.Endpoints = []string{"https://m.invalid:2379"}
		return r, nil
	}
	for range 2 {
		if p, err := Create(dir, enroll.Client, issue); err != nil || !p.current().key.PublicKey.Equal(first) {
			t.Fatalf("got %v, or another key", err)
		}
	}
	if p, err := Replace(dir, enroll.Client, issue); err != nil || p.current().key.PublicKey.Equal(first) {
		t.Fatalf("Replace: got %v, or the same key", err)
	}
	checkComplete(t, dir)
}
