package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// sampleSize is the number of cached keys that are compared with the cluster's keys.
const sampleSize = 8

// storedData summarizes the agent's cache files and lease file. If the cluster identity file is
// missing or unusable, the agent uses this summary to recognize its cluster.
type storedData struct {
	identity binding.Identity // zero if the files were written by an earlier release
	lease    int64
	revision int64 // the revision of the cache file with the most keys
	// The oldest keys of the cache file with the most keys. Old keys are the most likely to still
	// exist.
	sample []sdk.KV
}

// readStoredData reads the cache files and the lease file. It silently skips unusable files,
// because the parts of the agent that own those files report the problem.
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
	// A whole copy may be left over from before the agent switched to --follow=used.
	history, at := historyOfTopics(filepath.Join(dir, registryFile+cachefile.TopicsSuffix))
	if history.Conflicts(newest.History) && at.After(newest.Time) {
		d.identity = binding.Identity{History: history}
	}
	var file struct {
		Lease   string       `json:"lease"`
		History historyid.ID `json:"history"`
	}
	if data, err := os.ReadFile(filepath.Join(dir, "lease.json")); err == nil && json.Unmarshal(data, &file) == nil {
		d.lease, _ = strconv.ParseInt(file.Lease, 16, 64) // file.Lease is empty after a clean stop
		if !d.identity.History.Known() {
			d.identity.History = file.History
		}
	}
	if !d.identity.History.Known() {
		d.identity.History = history
	}
	return d
}

// historyOfTopics returns the history ID in the file of the followed topics, and the time at
// which those were last current. Both are zero if the file is unusable.
func historyOfTopics(path string) (id historyid.ID, at time.Time) {
	note := func(entry []byte, _ int64) error {
		line, body, _ := bytes.Cut(entry, []byte("\n"))
		var head struct {
			Time time.Time `json:"time"`
		}
		frame, err := follow.DecodeFrame(body)
		if err := errors.Join(err, json.Unmarshal(line, &head)); err != nil {
			return err
		}
		at = head.Time
		if frame.Cluster != nil {
			id, _ = historyid.Parse(frame.Cluster.History) // an invalid ID counts as unknown
		}
		return nil
	}
	if base, err := cachefile.ReadTopicsBase(path); err == nil && note(base.Entry(), 0) == nil {
		_, _ = cachefile.OpenJournal(path+cachefile.JournalSuffix, base.Sum(), note) // the ID so far is still evidence
	}
	return id, at
}

func (d storedData) origin(store sdk.Config) binding.Origin {
	if d.identity.Known() || d.lease == 0 && d.revision == 0 {
		return binding.Origin{Identity: d.identity}
	}
	return binding.Origin{Recognize: func(ctx context.Context, endpoint string) binding.Evidence {
		cfg := store
		cfg.Endpoints, cfg.AnyCluster, cfg.Logger = []string{endpoint}, true, slog.New(slog.DiscardHandler)
		client, err := sdk.Open(ctx, cfg)
		if err != nil {
			return binding.NoMatch
		}
		defer client.Close()
		doubtful := binding.Plausible
		if len(store.Endpoints) == 2 {
			// Require a definite match. With only two endpoints, a wrong choice of cluster could
			// not later be outvoted by a majority of the endpoints.
			doubtful = binding.NoMatch
		}
		return d.compare(ctx, client, doubtful)
	}}
}

// compare reports whether the stored data came from the cluster that the client is connected to. It
// looks in that cluster for the stored lease and for the sample of cached keys. The result is
// inconclusive if the keys were compacted away or only some of them match. In that case compare
// returns its argument "doubtful".
func (d storedData) compare(ctx context.Context, client *sdk.Client, doubtful binding.Evidence) binding.Evidence {
	if d.lease != 0 {
		if _, err := client.TimeToLive(ctx, d.lease, false); err == nil {
			return binding.Match
		}
	}
	if len(d.sample) == 0 {
		// An empty cache cannot identify a cluster. Its revision can only rule out a cluster whose
		// current revision is lower.
		r, err := client.Get(ctx, registry.Prefix, sdk.WithCountOnly())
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
