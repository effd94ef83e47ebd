package consul

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// fillFolders writes the keys PREFIXFOLDER/KEY.
func fillFolders(t testing.TB, client *sdk.Client, prefix string, folders, keys int) {
	var ops []sdk.Op
	for i := range folders * keys {
		ops = append(ops, sdk.OpPut(fmt.Sprintf("%s%04d/%06d", prefix, i%folders, i/folders), []byte("value")))
	}
	for batch := range slices.Chunk(ops, 128) {
		must.Have(client.Txn(t.Context(), sdk.Txn{Then: batch}))(t)
	}
}

func TestOneLevelHasTheNamesAndTheIndexOfAllKeys(t *testing.T) {
	inBubble(t, func(r *rig) {
		fillFolders(r.T, r.direct, "app/", 3, 700)
		fillFolders(r.T, r.direct, "app/0001/", 20, 40)
		for _, key := range []string{"-", "app/", "app/0001", "app/0001/", "app/0001-x", "app/00010", "app/z/1", "b"} {
			r.do("PUT kv/" + key + " 1").is(200)
		}
		check := func(prefix, separator string, maxRead int) {
			r.Helper()
			a, k := r.api.Load(), keyRange{prefix, true}
			ctx := a.cfg.Identify(new(http.Request).WithContext(r.Context()), "")
			all := must.Have(a.list(ctx, k, detail{keysOnly: true}, false))(r.T)
			got := must.Have(a.list(ctx, k, detail{true, separator}, false))(r.T)
			names, want := keyNames(got.pairs, prefix, separator), keyNames(all.pairs, prefix, separator)
			same := slices.Equal(names, want) && got.content == all.content && got.index == all.index
			if !same || len(got.pairs) > maxRead {
				r.Errorf("%q by %q: got %.10q and %+v from %d keys, want %.10q and %+v",
					prefix, separator, names, got.content, len(got.pairs), want, all.content)
			}
		}
		check("", "/", 10)
		check("app", "/", 10)
		check("app/", "/", 10)
		check("app/", "1/", 3000)
		check("app/0001/", "/", 1600)

		// These subfolders need two transactions.
		fillFolders(r.T, r.direct, "many/", 200, 260)
		check("many/", "/", 200)

		// A folder that was flat is read at once, until it has a large subfolder.
		fillFolders(r.T, r.direct, "flat/", 600, 1)
		check("flat/", "/", 600)
		fillFolders(r.T, r.direct, "flat/", 1, 300)
		check("flat/", "/", 900)
		check("flat/", "/", 601)

		for _, change := range []string{"PUT kv/app/0002/000300 2", "DELETE kv/app/0000/000300"} {
			q := r.watch("kv/app/?keys&separator=/&")
			r.do("PUT kv/b 2")
			r.blocked(q)
			before := r.do("GET kv/app/?keys&separator=/")
			r.do(change)
			r.woken(q).is(200, "="+before.Body.String()).after(before)
		}

		root := r.member.EnableAuth(r.T, "app")
		membertest.Grant(r.T, root, "app", authpb.Permission_READ, "app/0000/0001", "app/0001/", "app/z")
		r.actAs("app")
		check("app/", "/", 110)

		limits := machine.Settings{MaxTxnOps: 3}
		must.Have(r.member.Propose(r.Context(), machine.SetSettings, limits.Encode(), "", 0))(r.T)
		check("app/", "/", 3000)
	})
}

func BenchmarkKeysWithSeparator(b *testing.B) {
	client := mustertest.Start(b, 1, "--unsafe-no-fsync").Client()
	cat := must.Have(catalog.Open(b.Context(), catalog.Config{Client: client}))(b)
	defer cat.Close()
	a := &API{cfg: Config{Client: client, Catalog: cat}}
	for _, c := range []struct{ folders, keys int }{
		{10, 10000}, {100, 1000}, {1000, 100}, {5000, 2}, {1, 100}, {1, 600}, {1, 50000},
	} {
		name := fmt.Sprintf("%dx%d", c.folders, c.keys)
		prefix := name + "/"
		fillFolders(b, client, prefix, c.folders, c.keys)
		if c.folders == 1 {
			prefix += "0000/"
		}
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				l := must.Have(a.list(b.Context(), keyRange{prefix, true}, detail{true, "/"}, false))(b)
				keyNames(l.pairs, prefix, "/")
			}
		})
	}
}
