package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/load/scrape"
)

const (
	compactMethod = "/etcdserverpb.KV/Compact"

	// The server's resident memory must stay below timesLive*live + headroom, where live is the
	// number of bytes in use in the store.
	//
	// syncP99Limit is the limit on the 99th percentile of the log's sync latency during a
	// checkpoint.
	headroom     = 256 << 20
	timesLive    = 2
	syncP99Limit = 10 * time.Millisecond
)

// soak holds the flags of `musterlab soak-memory`.
type soak struct {
	conns, clients        int
	size, keys, valueSize int
	duration              time.Duration
	rate                  float64
	seed                  uint64
	output                string

	binary    string
	dir       string
	longLived float64 // percentage of puts that create a permanent key
	keep      int64   // number of revisions that compaction keeps
}

func soakCommand() *cobra.Command {
	var s soak
	cmd := &cobra.Command{
		Use:   "soak-memory",
		Short: "Check memory use and log sync latency under sustained writes and compaction",
		Long: fmt.Sprintf(`Check memory use and log sync latency under sustained writes and compaction.

Starts a server with default settings, overwrites a set of keys while a fraction of the puts
creates permanent keys, and compacts every second. The server passes if its resident memory
was never above %d × live bytes + %d MiB, and if the p99 of log syncs while a checkpoint is written is at
most %v. Live bytes are the size in use that the server reports, including uncompacted history.`, timesLive, headroom>>20, syncP99Limit),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.validate(); err != nil {
				return err
			}
			return s.run(cmd)
		},
	}
	f := cmd.Flags()
	addMusterFlag(f, &s.binary)
	f.StringVar(&s.dir, "dir", "", "parent of the data directory, on a disk that honors fsync (default: the temporary directory)")
	f.DurationVar(&s.duration, "duration", 10*time.Minute, "how long to run")
	f.IntVar(&s.conns, "conns", 100, "number of connections")
	f.IntVar(&s.clients, "clients", 1000, "total number of clients, each with one put in flight")
	f.Float64Var(&s.rate, "rate", 0, "maximum puts per second (0: unlimited)")
	f.Float64Var(&s.longLived, "long-lived", 1, "percentage of puts that create a permanent key")
	f.Int64Var(&s.keep, "keep-revisions", 10000, "number of revisions that compaction keeps")
	f.Uint64Var(&s.seed, "seed", 1, "random seed")
	f.IntVar(&s.size, "key-size", 8, "key size in bytes")
	f.IntVar(&s.keys, "key-space-size", 100000, "number of keys that are overwritten")
	f.IntVar(&s.valueSize, "val-size", 256, "value size in bytes")
	f.StringVarP(&s.output, "write-out", "w", "simple", "output format: simple or json")
	return cmd
}

func (s *soak) validate() error {
	if err := checkMuster(s.binary); err != nil {
		return err
	}
	if s.duration <= 0 || s.keep < 1 || s.longLived < 0 || s.longLived > 100 {
		return usagef("--duration %v must be positive, --keep-revisions %d at least 1, and --long-lived %v between 0 and 100", s.duration, s.keep, s.longLived)
	}
	if s.conns < 1 || s.clients < s.conns || s.rate < 0 {
		return usagef("--conns %d must be at least 1, --clients %d at least --conns, and --rate %v at least 0",
			s.conns, s.clients, s.rate)
	}
	if s.output != "simple" && s.output != "json" {
		return usagef("-w %s: use simple or json", s.output)
	}
	return bench.ValidatePuts(s.size, s.keys, s.valueSize)
}

// requests generates puts that overwrite random keys or, occasionally, create a new key.
func (s *soak) requests() func(conn int) func(client int, dst []byte) []byte {
	message, keyAt := bench.PutRequest(s.size, bench.RandomValue(s.valueSize, s.seed))
	var fresh atomic.Int64
	return func(conn int) func(int, []byte) []byte {
		rng := rand.New(rand.NewPCG(s.seed, uint64(conn)))
		return func(_ int, dst []byte) []byte {
			at := len(dst) + keyAt
			dst = append(dst, message...)
			key := dst[at : at+s.size]
			if rng.Float64()*100 < s.longLived {
				bench.SetKey(key, int(fresh.Add(1)))
				key[0] = 'n' // the prefix keeps new keys apart from overwritten keys
			} else {
				bench.SetKey(key, rng.IntN(s.keys))
			}
			return dst
		}
	}
}

// run starts the server, observes it under load, and prints the report.
func (s *soak) run(cmd *cobra.Command) (err error) {
	ctx, stop := bench.Interruptible(cmd)
	defer stop()
	dir, err := os.MkdirTemp(s.dir, "muster-soak-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	server, err := newServer(kindMuster, s.binary, filepath.Join(dir, kindMuster), -1)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.remove()) }()
	if _, err := server.start(ctx); err != nil {
		return err
	}
	m, err := bench.NewMeter(server.pid())
	if err != nil {
		return err
	}

	cfg := h2load.Config{
		Addrs: []string{server.addr}, Conns: s.conns, Clients: s.clients, Method: bench.PutMethod,
		Duration: s.duration, Rate: s.rate, Next: s.requests(), Begin: m.Begin, End: m.End,
	}
	loading, unload := context.WithCancel(ctx)
	defer unload()
	var report h2load.Report
	var loadErr error
	done := make(chan struct{})
	go func() {
		defer close(done)
		report, loadErr = h2load.Run(loading, cfg)
	}()
	p := bench.NewProgress(cmd.ErrOrStderr(), "soak-memory", 0, s.duration)
	seen, err := s.observe(ctx, server, done, p)
	p.Clear()
	unload()
	<-done
	if err = errors.Join(err, loadErr); err != nil && ctx.Err() == nil {
		return fmt.Errorf("soak-memory: %w", err)
	}
	load := m.Result("soak-memory", &report)
	load.Connections, load.Clients, load.Interrupted = s.conns, s.clients, ctx.Err() != nil
	r := seen.report(load)
	if err := r.write(cmd.OutOrStdout(), s.output); err != nil {
		return err
	}
	if load.Failed > 0 {
		return fmt.Errorf("soak-memory: %d puts failed; most frequent error: %s", load.Failed, load.FirstError)
	}
	return server.stop(syscall.SIGTERM)
}

const (
	metricSync       = "etcd_disk_wal_fsync_duration_seconds"
	metricCheckpoint = "etcd_disk_backend_snapshot_duration_seconds"
	metricLive       = "etcd_mvcc_db_total_size_in_use_in_bytes"
	metricKeys       = "etcd_debugging_mvcc_keys_total"
)

// observe samples the server's state: once at the start, then four times a second, and once more
// when the load is done. It also compacts the store every second.
func (s *soak) observe(
	ctx context.Context, server *serverProcess, done <-chan struct{}, p *bench.Progress,
) (observations, error) {
	const pause, compactEvery = 250 * time.Millisecond, 4
	metrics := scrape.New(server.addr)
	defer metrics.Close()
	c, err := h2load.Dial(ctx, server.addr, server.access)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	var seen observations
	start := time.Now()
	tick := time.NewTicker(pause)
	defer tick.Stop()
	for n, last := 1, false; ; n++ {
		got, err := metrics.Read(ctx, metricSync, metricCheckpoint, metricLive, metricKeys)
		if err != nil {
			return seen, err
		}
		mem, err := process.MemoryOf(server.pid())
		if err != nil {
			return seen, err
		}
		seen = append(seen, observation{
			at: time.Since(start), resident: mem.Resident, live: int64(got[metricLive]), keys: int64(got[metricKeys]),
			syncs:       bucketsOf(got, metricSync),
			checkpoints: got[metricCheckpoint+"_count"], checkpointsTook: got[metricCheckpoint+"_sum"],
		})
		if last {
			return seen, nil
		}
		if n%compactEvery == 0 {
			rev, err := s.compact(ctx, c)
			if err != nil {
				return seen, err
			}
			p.Show(rev)
		}
		select {
		case <-ctx.Done():
			return seen, nil
		case <-done:
			last = true
		case <-tick.C:
		}
	}
}

// compact compacts all but the last s.keep revisions and returns the current revision.
func (s *soak) compact(ctx context.Context, c *h2load.Client) (int64, error) {
	var now pb.RangeResponse
	count := &pb.RangeRequest{Key: []byte("0"), Serializable: true, CountOnly: true}
	if err := bench.NewCall(bench.RangeMethod, count, &now).Do(ctx, c); err != nil {
		return 0, err
	}
	rev := now.GetHeader().GetRevision()
	if rev <= s.keep {
		return rev, nil
	}
	return rev, bench.NewCall(compactMethod, &pb.CompactionRequest{Revision: rev - s.keep}, nil).Do(ctx, c)
}
