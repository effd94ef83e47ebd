package agent

import (
	"bytes"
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
	"github.com/musterhq/muster/internal/cachefile"
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/sdk"
)

// sampleSize is the number of cached keys that are compared with the cluster's keys.
const sampleSize = 8

// storedData summarizes the agent's cache and lease files. The agent uses it to recognize its
// cluster when the file that records the cluster's identity is missing or unusable.
type storedData struct {
	identity binding.Identity // zero for the files of earlier releases
	lease    int64
	revision int64    // the revision of the cache file with the most keys
	sample   []sdk.KV // that file's oldest keys, which are the most likely to still exist
}

// readStoredData reads the cache files and the lease file. It skips unusable files; the parts that
// own those files report them.
func readStoredData(dir string) (d storedData) {
	if dir == "" {
		return d
	}
	entries, _ := os.ReadDir(dir)
	var newest cachefile.Head
	most := -1
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), ".copy") {
			continue
		}
		head, keys, err := cachefile.ReadAny(filepath.Join(dir, entry.Name()))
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
	return binding.Origin{Recognize: func(ctx context.Context, endpoint string) binding.Evidence {
		cfg := store
		cfg.Endpoints, cfg.AnyCluster, cfg.Logger = []string{endpoint}, true, nil
		client, err := sdk.Open(ctx, cfg)
		if err != nil {
			return binding.NoMatch
		}
		defer client.Close()
		doubtful := binding.Plausible
		if len(store.Endpoints) == 2 {
			// Require a definite match, because with two endpoints no majority could correct a
			// wrong choice of cluster.
			doubtful = binding.NoMatch
		}
		return d.compare(ctx, client, doubtful)
	}}
}

// compare reports whether the stored data came from the client's cluster, by looking there for the
// stored lease and the sample of cached keys. If the result is inconclusive, because the keys were
// compacted away or only some of them match, it returns the value of doubtful.
func (d storedData) compare(ctx context.Context, client *sdk.Client, doubtful binding.Evidence) binding.Evidence {
	if d.lease != 0 {
		if _, err := client.TimeToLive(ctx, d.lease, false); err == nil {
			return binding.Match
		}
	}
	if len(d.sample) == 0 {
		// An empty cache identifies no cluster. It only rules out clusters with a lower revision.
		r, err := client.Get(ctx, discovery.Prefix, sdk.WithCountOnly())
		if err != nil || r.Header.Revision < d.revision {
			return binding.NoMatch
		}
		return binding.Plausible
	}
	same, different := 0, 0
	for _, stored := range d.sample {
		r, err := client.Get(ctx, stored.Key, sdk.WithRev(d.revision))
		compacted := errors.Is(err, sdk.ErrCompacted)
		if compacted {
			r, err = client.Get(ctx, stored.Key)
		}
		switch kv, found := r.First(); {
		case err != nil:
			return binding.NoMatch
		case found && kv.CreateRevision == stored.CreateRevision && kv.Lease == stored.Lease && bytes.Equal(kv.Value, stored.Value):
			same++
		case !compacted, found && kv.ModRevision <= d.revision:
			different++
		}
	}
	switch {
	case same > 0 && different == 0:
		return binding.Match
	case same == 0 && different > 0:
		return binding.NoMatch
	}
	return doubtful
}
