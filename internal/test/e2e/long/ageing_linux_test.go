package long

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

var ageing = flag.Bool("ageing", false, "age a production cluster whose members have 512 MiB (make ageing)")

func TestSmallMembersSurviveHistoryAndAFullStore(t *testing.T) {
	if !*ageing {
		t.Skip("run it with make ageing")
	}

	withSmallCluster(t, "", func(c *smallCluster) {
		c.requireQuota(budget.StoreCapacity(smallMemory))
		c.surviveHistory()
		c.runPhase("restore of the archive", c.restoreArchive)
		c.surviveFullStore()
		c.runPhase("undo of a large deletion", c.undoLargeDeletion)
	})
}

// surviveHistory writes twice the members' memory, in at least two minutes, and disturbs them.
func (c *smallCluster) surviveHistory() {
	const (
		length  = 2 * time.Minute
		batches = 2*smallMemory/largeBatchSize + 1
	)
	stopLookups := harness.KeepResolving(c.t, c.Production)
	verifyWatchers := c.startWatchers()

	ledger, verifyLedger := c.startLedger()
	small := c.startWriter("small keys", 25*time.Millisecond, c.putBatches(ageingPrefix+"small/", 10_000, 50, 100))
	writers := append(c.startRecipeWriters(), ledger, small)
	large := c.startWriter("large values", length/batches,
		c.putBatches(ageingPrefix+"large/", 100, largeBatchKeys, largeValueSize))
	writers = append(writers, large)
	writeUntil := func(percent int64) {
		for large.steps.Load() < batches*percent/100 {
			c.awaitWriters(large)
		}
		c.awaitWriters(writers...)
	}

	// One process must take more writes than its memory, or the restarts could hide a leak.
	c.runPhase("history", func() { writeUntil(40) })
	c.runPhase("history: return by snapshot", func() {
		c.returnBySnapshot(c.Host("m3"), func() { writeUntil(55) })
		writeUntil(70)
	})
	c.runPhase("history: restart of all", func() {
		c.restartAll((*cluster.Host).Stop)
		writeUntil(85)
	})
	c.runPhase("history: kill of all", func() {
		c.restartAll((*cluster.Host).Kill)
		writeUntil(100)
	})

	for _, w := range writers {
		w.stop()
	}
	stopLookups()
	verifyLedger()
	verifyWatchers()
}

// restoreArchive starts a member from the backup, and compares its keys with those of the cluster.
func (c *smallCluster) restoreArchive() {
	t, b1 := c.t, c.Host("b1")
	c.AwaitBackup()
	report := b1.Run(fmt.Sprintf(`archive="--from %s --identity %s/backup.key"
		muster backup verify $archive
		muster backup restore $archive --snapshot last.db`, cluster.ArchiveDir, cluster.SafeDir))
	t.Log(report)

	drill := harness.NewMember(t, "drill")
	r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "snapshot", "restore", b1.Path("home/last.db"),
		"--name", drill.Name, "--data-dir", drill.Dir, "--initial-advertise-peer-urls", drill.URL(drill.Peer))
	if r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	drill.Start(t)
	defer drill.Kill()

	restored := c.openClient(sdk.Config{Endpoints: []string{drill.Client}, Username: "bob", Password: "secret"})
	c.requireDigest(ageingPrefix, digestPrefix(t, restored, ageingPrefix))
}

// surviveFullStore fills the store, disturbs the members, and empties it again.
func (c *smallCluster) surviveFullStore() {
	stopLookups := harness.KeepResolving(c.t, c.Production)
	digest := digestPrefix(c.t, c.client, ageingPrefix)
	var kept, replaced int64
	runFull := func(phase string, run func()) {
		c.runPhase(phase, func() {
			run()

			c.requireKeys("/fill/kept/", sdk.PrefixEnd("/fill/kept/"), kept)
			c.requireKeys("/fill/replaced/", sdk.PrefixEnd("/fill/replaced/"), replaced)
			c.requireDigest(ageingPrefix, digest)
			if _, err := c.client.Put(c.t.Context(), "more", nil); !errors.Is(err, sdk.ErrNoSpace) {
				c.t.Errorf("a put into the full store returned %v, want %v", err, sdk.ErrNoSpace)
			}
		})
	}

	runFull("full store", func() {
		var both sync.WaitGroup
		both.Go(func() { kept = c.fillStore("/fill/kept/") })
		replaced = c.fillStore("/fill/replaced/")
		both.Wait()
		c.t.Logf("%d keys fill the store to %d MiB", kept+replaced, c.catchUp(c.Host("m1")).DBSizeInUse>>20)
	})
	runFull("full store: JSON read", func() { c.requireKeysAsJSON("/fill/", kept+replaced) })
	runFull("full store: kill of all", func() { c.restartAll((*cluster.Host).Kill) })
	runFull("full store: restart of all", func() { c.restartAll((*cluster.Host).Stop) })
	// The member loads one full store from its disk, and then receives another.
	runFull("full store: return by snapshot", func() {
		c.returnBySnapshot(c.Host("m2"), func() {
			c.freeSpace("/fill/replaced/")
			replaced = c.fillStore("/fill/replaced/")
		})
	})

	stopLookups()
	runFull("full store: change of a service", c.AwaitService)
	c.runPhase("deletion", func() {
		c.freeSpace("/fill/")
		c.requireKeys("/fill/", sdk.PrefixEnd("/fill/"), 0)
		c.writeLargeValues("/afterwards/", 100, budget.StoreCapacity(smallMemory))
		c.AwaitService()
	})
}

// fillStore adds keys until they are refused, and returns their number. The keys are small, because
// those take the most memory for each byte of the quota.
func (c *smallCluster) fillStore(prefix string) (keys int64) {
	const batch, valueSize, writers = 128, 100, 2
	var added atomic.Int64
	var done sync.WaitGroup
	for i := range writers {
		put := c.putBatches(fmt.Sprint(prefix, i, "/"), math.MaxInt64, batch, valueSize)
		done.Go(func() {
			for n := int64(0); ; n++ {
				if err := put.runThroughOutages(c.t.Context(), n); err != nil {
					if !errors.Is(err, sdk.ErrNoSpace) {
						c.t.Errorf("adding keys ended with %v, want %v", err, sdk.ErrNoSpace)
					}
					return
				}
				added.Add(batch)
			}
		})
	}

	done.Wait()
	return added.Load()
}

// requireKeysAsJSON reads all keys under a prefix from one member, in one JSON response.
func (c *smallCluster) requireKeysAsJSON(prefix string, want int64) {
	t := c.t
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: c.Config().TLS}, Timeout: ageingTimeout}
	defer client.CloseIdleConnections()

	query := map[string][]byte{"key": []byte(prefix), "range_end": []byte(sdk.PrefixEnd(prefix))}
	body := bytes.NewReader(harness.Must[[]byte](t)(json.Marshal(query)))
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, c.Host("m1").URL()+"/v3/kv/range", body)
	if err != nil {
		t.Fatal(err)
	}
	response, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	var reply struct {
		KVs     []struct{}
		Message string
	}
	if err := json.NewDecoder(response.Body).Decode(&reply); err != nil || int64(len(reply.KVs)) != want {
		t.Errorf("got %d keys, want %d; status %d, message %q, error %v",
			len(reply.KVs), want, response.StatusCode, reply.Message, err)
	}
}

// freeSpace deletes a prefix, which must end the refusals without any further command.
func (c *smallCluster) freeSpace(prefix string) {
	c.Ctl("del", prefix, "--prefix", "--command-timeout=1m")
	c.await("writes are accepted again", func() bool {
		_, err := c.client.Put(c.t.Context(), "more", nil)
		return err == nil
	})
}
