package cluster

import (
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// maxFixtureAge is how long a built fixture is used. It exceeds a test run, and is far below the
// age at which its certificates, tokens or backups would make it behave differently.
const maxFixtureAge = time.Hour

// fixtureSource is part of the cache's key, so that a change to the fixture takes effect at once.
//
//go:embed host_linux.go production_linux.go production_past_linux.go production_cache_linux.go
var fixtureSource embed.FS

// load adds the hosts, with the files of the stopped cluster. go test runs each package in its own
// process, so the first process builds the cluster and leaves it in the user's cache directory.
// The others wait for it, and copy it.
func (p *Production) load() {
	t := p.t
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = t.TempDir()
	}
	cache = filepath.Join(cache, "muster-test", "production")
	entry := filepath.Join(cache, fixtureKey(t, p.binary))
	_ = os.Chtimes(entry, time.Now(), time.Now()) // if the entry exists, keep it from being pruned
	pruneFixtures(cache)
	unlock, err := lock(entry)
	check(t, err)
	defer unlock()

	files, complete := filepath.Join(entry, "files"), filepath.Join(entry, "complete")
	if info, err := os.Stat(complete); err == nil && time.Since(info.ModTime()).Abs() < maxFixtureAge {
		copySparsely(t, files, p.dir)
		p.addHosts()
		return
	}
	began := time.Now()
	check(t, os.RemoveAll(complete))
	check(t, os.RemoveAll(files))
	p.addHosts()
	p.use()
	copySparsely(t, p.dir, files)
	check(t, os.WriteFile(complete, nil, 0o600))
	t.Logf("built the production fixture in %v", time.Since(began).Round(time.Second))
}

// copySparsely copies a directory's contents without the preallocated space of log segments.
func copySparsely(t *testing.T, from, to string) {
	t.Helper()
	mustRun(t, "cp", "-a", "--sparse=always", from+"/.", to)
}

func fixtureKey(t *testing.T, binary string) string {
	t.Helper()
	hash := sha256.New()
	f, err := os.Open(binary)
	check(t, err)
	defer f.Close()
	_, err = io.Copy(hash, f)
	check(t, err)
	names, err := fs.Glob(fixtureSource, "*")
	check(t, err)
	for _, name := range names {
		source, err := fixtureSource.ReadFile(name)
		check(t, err)
		hash.Write(source)
	}
	return hex.EncodeToString(hash.Sum(nil)[:12])
}

// pruneFixtures deletes the entries that no test has asked for within maxFixtureAge. Whatever it
// fails to delete is left to the next call.
func pruneFixtures(cache string) {
	entries, _ := os.ReadDir(cache)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > maxFixtureAge {
			_ = os.RemoveAll(filepath.Join(cache, e.Name()))
		}
	}
}
