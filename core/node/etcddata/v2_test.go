package etcddata_test

import (
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/etcddata"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/testutil/must"
)

// v2Snapshot returns a .snap file for log index 2. keys has the members of a JSON object.
func v2Snapshot(t *testing.T, keys string) []byte {
	data := marshal(t, &raftpb.Snapshot{
		Metadata: &raftpb.SnapshotMetadata{Index: proto.Uint64(2)},
		Data:     []byte(`{"CurrentIndex": 7, "Root": {"Children": {"1": {"Children": {` + keys + `}}}}}`),
	})
	sum := crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
	return pbwire.AppendBytes(pbwire.AppendInt(nil, 1, uint64(sum)), 2, data)
}

// v2Log encodes requests that are written as "METHOD PATH FIELD=VALUE...; ...". Times are in hours
// from now. The method V3 puts a v3 key.
func v2Log(t *testing.T, log string) (requests [][]byte) {
	fields := map[string]protowire.Number{
		"value": 4, "dir": 5, "prevValue": 6, "prevIndex": 7, "prevExist": 8,
		"expires": 9, "recursive": 12, "time": 15, "refresh": 17,
	}
	now := time.Now()
	for text := range strings.SplitSeq(log, ";") {
		words := strings.Fields(text)
		b := pbwire.AppendBytes(pbwire.AppendBytes(nil, 2, []byte(words[0])), 3, []byte(words[1]))
		for _, word := range words[2:] {
			name, value, _ := strings.Cut(word, "=")
			n, err := strconv.ParseInt(value, 10, 64)
			if name == "expires" || name == "time" {
				n = now.Add(time.Duration(n) * time.Hour).UnixNano()
			}
			if err == nil {
				b = protowire.AppendVarint(protowire.AppendTag(b, fields[name], protowire.VarintType), uint64(n))
			} else {
				b = pbwire.AppendBytes(b, fields[name], []byte(value))
			}
		}
		if words[0] == "V3" {
			b = marshal(t, &pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte(words[1])}})
		}
		requests = append(requests, b)
	}
	return requests
}

// describeV2 lists the keys below /v, with the TTL in hours of each that has a lease.
func describeV2(view *machine.View) string {
	var keys []string
	for r := range must.Get(view.KV.At(0)).Live(interval.Prefix([]byte("/v"))) {
		text := string(r.Key())
		if len(r.Value()) > 0 {
			text += "=" + string(r.Value())
		}
		if l, ok := view.Leases.Lookup(r.Lease()); ok {
			text += fmt.Sprintf("~%d", (l.TTL+1800)/3600)
		}
		keys = append(keys, text)
	}
	return strings.Join(keys, " ")
}

const oneV2Key = `"v": {"CreatedIndex": 6, "Children": {"k": {"Value": "x", "CreatedIndex": 6, "ModifiedIndex": 7}}}`

func TestImportBringsTheV2NodesThatStillExist(t *testing.T) {
	const same = "/v/k=x"
	for log, want := range map[string]string{
		"PUT /0/version; QGET /1/vb; PUT /2/users/ dir=1": same,
		"PUT /1/v/empty dir=1; PUT /1/v/_c/d value=y":     "/v/_c/d=y /v/empty/ /v/k=x",
		"DELETE /1/v/k":           "/v/",
		"DELETE /1/v recursive=1": "",
		"DELETE /1/v/k; PUT /1/v/k prevExist=0 refresh=1; PUT /1/vb refresh=1":       "/v/k",
		"PUT /1/v/k dir=1 prevValue=x value=y":                                       "/v/k=y",
		"DELETE /1/v; DELETE /1/v dir=1; DELETE /1 recursive=1":                      same,
		"DELETE /1/v/k prevValue=x prevIndex=7":                                      "/v/",
		"DELETE /1/v/k prevValue=y; DELETE /1/v/k prevIndex=6":                       same,
		"PUT /1/vb prevExist=1; PUT /1/vb prevValue=x; PUT /1/v/k/l; PUT /1/v dir=1": same,

		"POST /1/v prevExist=1; POST /1/v; DELETE /1/v/00000000000000000008": "/v/00000000000000000009 /v/k=x",
		"PUT /2 dir=1 prevExist=0; PUT /2 dir=1 prevExist=0; POST /1/v":      "/v/00000000000000000009 /v/k=x",

		"SYNC / time=1; PUT /1/v/k expires=5; SYNC / time=5":                            "/v/",
		"PUT /1/v/k expires=-1; PUT /1/vd dir=1 expires=-1; PUT /1/vd/k":                "/v/",
		"PUT /1/v/k refresh=1 expires=5; PUT /1/v/k refresh=1 expires=9; SYNC / time=6": "/v/ /v/k=x~9",
		"PUT /1/v/k prevExist=0 expires=5; SYNC / time=6":                               same,
		"PUT /1/v dir=1 prevExist=1 expires=5; SYNC / time=4":                           "/v/~5 /v/k=x",
		"PUT /1/v dir=1 prevExist=1 expires=5; SYNC / time=4; SYNC / time=6":            "",
		"V3 /vb; V3 /v-/k; PUT /1/vb/empty dir=1 expires=1":                             "/v-/k /v/k=x /vb",
	} {
		if _, view := importLog(t, oneV2Key, v2Log(t, log)...); describeV2(view) != want {
			t.Errorf("%s: got %q, want %q", log, describeV2(view), want)
		}
	}
}

func TestV2KeysThatExpireTogetherGetALeaseEach(t *testing.T) {
	const n = 600
	_, before := importLog(t, "")
	_, view := importLog(t, "", v2Log(t, strings.Repeat(";POST /1/v expires=1", n)[1:])...)
	if got := view.Leases.Len() - before.Leases.Len(); got != n {
		t.Errorf("got %d leases, want %d", got, n)
	}
}

func TestImportWritesNothingIfTheV2DataCannotCome(t *testing.T) {
	snap := v2Snapshot(t, oneV2Key)
	for _, c := range []struct {
		snap      []byte
		log, want string
	}{
		{snap, "V3 /v/other", "share a top-level folder with v3 keys or Muster's own: /v;"},
		{snap, "V3 /v", ": /v;"},
		{snap, "V3 /vb/k; PUT /1/vb", ": /vb;"},
		{snap, "PUT /1/muster/v1/k", ": /muster;"},
		{snap, "PUT /2/enabled value=true", "only v2 authentication"},
		{snap, "PUT /1/v/\xff", "not UTF-8"},
		{snap, "PUT /1" + strings.Repeat("/v", 129), "more than 128 segments"},
		{snap[:20], "PUT /0/version", "log is damaged"},
	} {
		disk := etcdDisk(t, c.snap, v2Log(t, c.log)...)
		_, err := etcddata.Import(t.Context(), memberOn(disk), "/etcd", etcddata.Options{})
		if !errors.Is(err, etcddata.ErrV2) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.log, err, c.want)
		}
		if _, err := disk.Stat("/data"); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: the data directory was created: %v", c.log, err)
		}
		if _, err := etcddata.Import(t.Context(), memberOn(disk), "/etcd", etcddata.Options{SkipV2: true}); err != nil {
			t.Errorf("%s: without the v2 data: %v", c.log, err)
		}
	}
}
