package backup_test

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"filippo.io/age"
	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/testutil/must"
)

// Each zip file in fixtures holds an archive that one release's runner wrote, and which all later
// releases must restore. The file also holds the key, and what the cluster itself reported.
const fixtures = "testdata/archives"

// A fixture is an unpacked zip file.
type fixture string

func (f fixture) archive() string  { return filepath.Join(string(f), "archive") }
func (f fixture) key() string      { return filepath.Join(string(f), "test.key") }
func (f fixture) expected() string { return filepath.Join(string(f), "expected.json") }

// An expectedState has the keys at each revision, and the rest of the state at the last of them.
type expectedState struct {
	Keys                 map[int64][]storedKey
	Last                 int64
	Users, Roles, Quotas []string
	Leases               []int64
}

// A storedKey has the fields of `muster ctl get -w json`.
type storedKey struct {
	Key     []byte `json:"key"`
	Value   []byte `json:"value,omitempty"`
	Created int64  `json:"create_revision"`
	Changed int64  `json:"mod_revision"`
	Lease   int64  `json:"lease,omitempty"`
}

func check(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func unpack(t *testing.T, file string) fixture {
	z, dir := must.Get(zip.OpenReader(file)), t.TempDir()
	defer z.Close()
	check(t, os.CopyFS(dir, z))
	return fixture(dir)
}

func TestReleasedArchivesRestore(t *testing.T) {
	if compat.Recording() != "" {
		recordFixture(t)
	} else {
		t.Parallel()
	}
	files := must.Get(filepath.Glob(fixtures + "/*.zip"))
	if len(files) == 0 {
		t.Fatal("found no fixture")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			f := unpack(t, file)
			var want expectedState
			check(t, json.Unmarshal(must.Get(os.ReadFile(f.expected())), &want))
			v := must.Get((&archiveflags.Flags{From: f.archive(), Identities: []string{f.key()}}).Open(t.Context()))
			if r, err := replay.Verify(t.Context(), v, replay.VerifyOptions{}); err != nil || r.Checks.Matched == 0 {
				t.Errorf("Verify = %+v, %v", r, err)
			}
			got := expectedState{Keys: map[int64][]storedKey{}, Last: want.Last}
			for rev := range want.Keys {
				view := must.Get(replay.Restore(t.Context(), v, moment.Moment{Revision: rev}, replay.Options{})).View
				got.Keys[rev] = nil
				check(t, view.KV.RangeEach(mvcc.RangeOptions{Key: []byte{0}, End: []byte{0}}, func(r mvcc.Record) bool {
					got.Keys[rev] = append(got.Keys[rev], storedKey{r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Lease()})
					return true
				}))
				if rev != want.Last {
					continue
				}
				for _, u := range view.Auth.Users() {
					got.Users = append(got.Users, string(u.GetName()))
				}
				for _, r := range view.Auth.Roles() {
					got.Roles = append(got.Roles, string(r.GetName()))
				}
				for _, q := range view.Quotas {
					got.Quotas = append(got.Quotas, q.Prefix)
				}
				view.Leases.Each(func(l lease.Lease) bool { got.Leases = append(got.Leases, l.ID); return true })
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("restored\n%s\nwant\n%s", must.Get(json.Marshal(got)), must.Get(json.Marshal(want)))
			}
		})
	}
}

func TestABaseOpensWithoutMuster(t *testing.T) {
	t.Parallel()
	f := unpack(t, fixtures+"/format-1.zip")
	sealed := must.Get(os.ReadFile(must.Get(filepath.Glob(f.archive() + "/*/base/*.db.gz.age"))[0]))
	keys := must.Get(age.ParseIdentities(bytes.NewReader(must.Get(os.ReadFile(f.key())))))
	plain := must.Get(io.ReadAll(must.Get(gzip.NewReader(must.Get(age.Decrypt(bytes.NewReader(sealed), keys...))))))
	file := filepath.Join(t.TempDir(), "base.db")
	check(t, os.WriteFile(file, plain, 0o600))

	db := must.Get(bbolt.Open(file, 0, &bbolt.Options{ReadOnly: true}))
	defer db.Close()
	var got []string
	check(t, db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("key")).ForEach(func(_, value []byte) error {
			kv := new(mvccpb.KeyValue)
			err := proto.Unmarshal(value, kv)
			got = append(got, string(kv.GetKey())+"="+string(kv.GetValue()))
			return err
		})
	}))
	if !strings.HasPrefix(strings.Join(got, " "), "/app/a=in the base") {
		t.Errorf("the base holds %q", got)
	}
}
