package profile

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

func TestEveryInterruptedReplacementLeavesAUsableProfile(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	revoke(m, enrollAt(t, m, dir))
	old := files(t, dir)
	m.Change(func(s *enrolltest.State) { s.CA, s.Generation = enrolltest.NewCA(s.CA), 4 })
	enrollAt(t, m, dir)
	next := files(t, dir)

	// The steps after the commit may reach the disk in any order.
	for done := range 1 << 3 {
		crashed := maps.Clone(old)
		crashed[recordFile], crashed[pendingFile] = next[recordFile], next[keyFile]
		for i, name := range []string{keyFile, certFile, caFile} {
			if done&(1<<i) != 0 {
				crashed[name] = next[name]
			}
		}
		if done&1 != 0 {
			delete(crashed, pendingFile)
		}
		dir := newDir(t)
		writeFiles(t, dir, crashed)
		open(t, dir)
		if !maps.Equal(files(t, dir), next) {
			t.Errorf("steps %03b: Open did not finish the replacement", done)
		}
	}

	// Before the commit, the old profile is in force.
	dir = newDir(t)
	writeFiles(t, dir, old)
	writeFiles(t, dir, map[string]string{pendingFile: next[keyFile], tempFile: next[recordFile][:40]})
	if p := open(t, dir); p.Generation() != 1 || files(t, dir)[keyFile] != old[keyFile] {
		t.Error("an uncommitted replacement took effect")
	}
}

func TestAFailedWriteDuringARenewalLosesNothing(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	for _, blocked := range []string{tempFile, certFile} { // before and after the commit
		p := enrollAt(t, m, newDir(t))
		obstacle := filepath.Join(p.Dir(), blocked)
		check(t, os.RemoveAll(obstacle))
		check(t, os.MkdirAll(filepath.Join(obstacle, "x"), 0o700))
		old, calls := p.Certificate(), len(m.Calls())
		check(t, p.Renew(t.Context()))
		wantError(t, p.Problem(), "only in memory")
		if p.reload().issued.Certificate.Equal(old) || len(m.Calls()) != calls+1 {
			t.Errorf("%s: the new certificate is not in use, or was reported as stored", blocked)
		}
		open(t, p.Dir())

		check(t, os.RemoveAll(obstacle))
		startKeep(t, p, nil)
		await(t, "the certificate is saved and reported", func() bool { return p.Problem() == nil && p.Reported() })
		checkComplete(t, p.Dir())
	}
}

func TestOpenExplainsDamage(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	good := files(t, enrollAt(t, m, newDir(t)).Dir())
	for want, change := range map[string]map[string]string{
		"remove the directory and enroll again": {recordFile: good[recordFile][:100]},
		"lacks the version":                     {recordFile: "{}"},
		"upgrade Muster":                        {recordFile: `{"version": 2, "name": {}}`},
		"holds no ECDSA key":                    {keyFile: ""},
		"for another key":                       {keyFile: files(t, enrollAt(t, m, newDir(t)).Dir())[keyFile]},
		"client.key is missing":                 nil,
	} {
		dir := newDir(t)
		writeFiles(t, dir, good)
		writeFiles(t, dir, change)
		if change == nil {
			check(t, os.Remove(filepath.Join(dir, keyFile)))
		}
		before := files(t, dir)
		_, err := Enroll(t.Context(), dir, m.Token(), "ann", nil)
		wantError(t, err, want)
		if errors.Is(err, fs.ErrNotExist) || !maps.Equal(files(t, dir), before) {
			t.Errorf("%s: the damaged profile was treated as missing", want)
		}
	}
}

func TestARenewalLeavesAnotherIdentityAlone(t *testing.T) {
	t.Parallel()
	p := enrollAt(t, startMember(t), newDir(t))
	other := files(t, enrollAt(t, startMember(t), newDir(t)).Dir())
	writeFiles(t, p.Dir(), other)
	endpoints := strings.Join(p.Endpoints(), ",")
	check(t, p.Renew(t.Context()))
	wantError(t, p.Problem(), "another identity")
	if !maps.Equal(files(t, p.Dir()), other) || strings.Join(p.Endpoints(), ",") != endpoints {
		t.Error("the profiles of two clusters were mixed")
	}
}
