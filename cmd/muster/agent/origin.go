package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/internal/copyfile"
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/sdk"
)

// sampleSize is the number of a copy's keys that are compared with a cluster's.
const sampleSize = 8

// storedData is what a data directory without a usable binding file says about its cluster.
type storedData struct {
	identity binding.Identity // zero for the files of earlier releases
	lease    int64
	revision int64    // of the copy with the most keys
	sample   []sdk.KV // that copy's oldest keys, which are the most likely to still exist
}

// readStoredData reads the copies and the lease file. Their owners report the unusable ones.
func readStoredData(dir string) (d storedData) {
	if dir == "" {
		return d
	}
	entries, _ := os.ReadDir(dir)
	var newest copyfile.Head
	most := -1
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), ".copy") {
			continue
		}
		head, keys, err := copyfile.ReadAny(filepath.Join(dir, entry.Name()))
		if err != nil {
			continue
		}
		if head.Known() && head.Time.After(newest.Time) {
			newest = head
		}
		if len(keys) > most {
			slices.SortFunc(keys, func(a, b sdk.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
			most, d.revision, d.sample = len(keys), head.Revision, slices.Clone(keys[:min(len(keys), sampleSize)])
		}
	}
	d.identity = newest.Identity
	var file struct {
		Lease   string       `json:"lease"`
		History historyid.ID `json:"history"`
	}
	if data, err := os.ReadFile(filepath.Join(dir, "lease.json")); err == nil && json.Unmarshal(data, &file) == nil {
		d.lease, _ = strconv.ParseInt(file.Lease, 16, 64) // empty after a clean stop
		if !d.identity.History.Known() {
			d.identity.History = file.History
		}
	}
	return d
}

func (d storedData) origin(store sdk.Config) binding.Origin {
	if d.identity.Known() || d.lease == 0 && d.revision == 0 {
		return binding.Origin{Identity: d.identity}
	}
	return binding.Origin{Recognize: func(ctx context.Context, endpoint string) bool {
		cfg := store
		cfg.Endpoints, cfg.AnyCluster, cfg.Logger = []string{endpoint}, true, nil
		client, err := sdk.Open(ctx, cfg)
		if err != nil {
			return false
		}
		defer client.Close()
		return d.cameFrom(ctx, client)
	}}
}

// cameFrom reports whether the client's cluster has the stored lease or a key of the stored copy.
// An empty copy matches any cluster that has reached its revision.
func (d storedData) cameFrom(ctx context.Context, client *sdk.Client) bool {
	if d.lease != 0 {
		if _, err := client.TimeToLive(ctx, d.lease, false); err == nil {
			return true
		}
	}
	for _, stored := range d.sample {
		r, err := client.Get(ctx, stored.Key, sdk.WithRev(d.revision))
		if errors.Is(err, sdk.ErrCompacted) {
			r, err = client.Get(ctx, stored.Key)
		}
		if kv, found := r.First(); err == nil && found && kv.CreateRevision == stored.CreateRevision && kv.Lease == stored.Lease {
			return true
		}
	}
	if len(d.sample) > 0 || d.revision == 0 {
		return false
	}
	r, err := client.Get(ctx, discovery.Prefix, sdk.WithCountOnly())
	return err == nil && r.Header.Revision >= d.revision
}
