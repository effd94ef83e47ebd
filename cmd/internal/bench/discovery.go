package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/load/scrape"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// registryLoad holds the flags of `bench discovery`.
type registryLoad struct {
	recipeLoad
	server, zone                                 string
	instances, perService, watchers, updateCount int
}

func discoveryCommand() *cobra.Command {
	var l registryLoad
	cmd := &cobra.Command{
		Use:   "discovery",
		Short: "Measure registration latency, watch latency and memory in a large registry",
		Long: `Fill the registry, then measure the time from registering an instance until DNS returns it, and the time
from changing a service until each watcher receives the change. Memory per instance is the growth of the member's heap,
including the stored record and the catalog; it requires a member with --enable-pprof. All instances are removed afterwards.`,
		Example: "  muster bench discovery --instances 100000 --watchers 10000",
		Args:    cobra.NoArgs,
		PreRunE: l.o.preRun,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if l.instances < 1 || l.perService < 1 || l.watchers < 1 || l.updateCount < 1 || l.o.conns < 1 || l.o.total < 1 {
				return usagef("--instances, --per-service, --watchers, --updates, --conns and --total must be at least 1")
			}
			var err error
			if l.server, err = resolveServer(cmd, l.server); err != nil {
				return err
			}
			return l.run(cmd)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&l.o.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "server endpoints, assigned to connections round-robin")
	f.StringVar(&l.server, "server", "127.0.0.1:8600", "address of the DNS server")
	f.StringVar(&l.zone, "zone", registry.DefaultZone, "DNS zone of the registry")
	f.IntVar(&l.o.conns, "conns", 10, "number of connections, shared by the watchers")
	l.o.addRunFlags(f, 1000, "sequential registrations")
	f.IntVar(&l.instances, "instances", 100_000, "number of instances to preload")
	f.IntVar(&l.perService, "per-service", 50, "number of preloaded instances per service")
	f.IntVar(&l.watchers, "watchers", 10_000, "number of watchers of one service")
	f.IntVar(&l.updateCount, "updates", 20, "number of changes to the watched service")
	return cmd
}

func (l *registryLoad) run(cmd *cobra.Command) (err error) {
	ctx, stop := Interruptible(cmd)
	defer stop()
	closeAll, err := l.open(ctx)
	if err != nil {
		return err
	}
	defer closeAll()
	lease, err := l.client(0).Grant(ctx, time.Hour)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.client(0).Revoke(context.WithoutCancel(ctx), lease.ID)) }()
	store := &registry.Noted{Store: l.client(0)}
	reg := registry.New(registry.Config{Store: store, Naming: registry.Naming{Zone: l.zone}})

	before := l.heap(ctx)
	if err := l.fill(ctx, reg, lease.ID); err != nil {
		return err
	}
	after := l.heap(ctx)
	answered, err := l.measureDNS(ctx, reg, lease.ID)
	if err != nil {
		return err
	}
	if after > 0 && before > 0 {
		answered.Note = fmt.Sprintf("with %d instances preloaded, each of which uses %.0f bytes of the member's heap", l.instances, (after-before)/float64(l.instances))
	}
	notified, err := l.measureWatchers(ctx, reg, store, lease.ID)
	if err != nil {
		return err
	}
	return errors.Join(l.o.print(ctx, cmd, answered), l.o.print(ctx, cmd, notified))
}

// heap returns the first member's heap size after a garbage collection, or 0 if it is unavailable.
func (l *registryLoad) heap(ctx context.Context) float64 {
	const name = "go_memstats_heap_alloc_bytes"
	s := scrape.New(l.o.addrs[0])
	defer s.Close()
	profile, err := s.Get(ctx, "/debug/pprof/heap?gc=1")
	if err != nil {
		return 0
	}
	defer profile.Close()
	if _, err := io.Copy(io.Discard, profile); err != nil {
		return 0
	}
	m, err := s.Read(ctx, name)
	if err != nil {
		return 0
	}
	return m[name]
}

// benchInstance returns a registration for an instance on one of 2,000 hosts, chosen by n.
func benchInstance(svc, id string, n int) registry.Registration {
	host := n % 2000
	return registry.Registration{Instance: registry.Instance{
		NS: "bench", Svc: svc, ID: id, Node: fmt.Sprintf("h-%d", host), Version: "1.4.2", Tags: []string{"v2"}, Owner: "bench",
		Endpoints: []registry.Endpoint{
			{Name: "http", Addr: fmt.Sprintf("10.1.%d.%d", host/250, 1+host%250), Port: uint32(1 + n%65535)},
		}, //nolint:gosec // in range
	}}
}

func (l *registryLoad) fill(ctx context.Context, reg *registry.Registry, lease int64) error {
	const batch = 1024
	for i := 0; i < l.instances; {
		regs := make([]registry.Registration, 0, batch)
		for ; i < l.instances && len(regs) < batch; i++ {
			regs = append(regs, benchInstance(fmt.Sprintf("svc-%d", i/l.perService), fmt.Sprintf("i-%d", i), i))
		}
		if err := reg.Register(ctx, lease, regs...); err != nil {
			return err
		}
	}
	return nil
}

// measureDNS registers instances of new services, and queries DNS until each instance appears.
func (l *registryLoad) measureDNS(ctx context.Context, reg *registry.Registry, lease int64) (*Result, error) {
	client := dns.Client{Timeout: time.Second}
	conn, err := client.DialContext(ctx, l.server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return l.measure(ctx, "discovery: until DNS knows", func(context.Context) error { return nil }, func(ctx context.Context) {
		for n := 0; ctx.Err() == nil; n++ {
			svc := fmt.Sprintf("new-%d", n)
			question := new(dns.Msg).SetQuestion(svc+".bench.svc."+dns.Fqdn(l.zone), dns.TypeA)
			began := time.Now()
			if err := reg.Register(ctx, lease, benchInstance(svc, "one", n)); err != nil {
				l.fail(ctx, err)
				return
			}
			for ctx.Err() == nil {
				answer, _, err := client.ExchangeWithConnContext(ctx, question, conn)
				if err != nil {
					l.fail(ctx, err)
					return
				}
				if len(answer.Answer) > 0 {
					l.add(time.Since(began))
					break
				}
			}
		}
	})
}

// measureWatchers repeatedly changes a watched service. Each change waits until all watchers have
// received the previous one.
func (l *registryLoad) measureWatchers(
	ctx context.Context, reg *registry.Registry, store *registry.Noted, lease int64,
) (*Result, error) {
	l.o.total = l.updateCount * l.watchers
	prefix := registry.Ref{NS: "bench", Svc: "watched"}.InstanceKey()
	var began, notified atomic.Int64
	all := make(chan struct{}, 1)
	var watchers, ready sync.WaitGroup
	watching, unwatch := context.WithCancel(ctx)
	defer watchers.Wait()
	defer unwatch()
	change := func(ctx context.Context, n int) {
		notified.Store(0)
		began.Store(int64(time.Since(l.base)))
		if err := reg.Register(ctx, lease, benchInstance("watched", "one", n)); err != nil {
			l.fail(ctx, err)
			return
		}
		select {
		case <-all:
		case <-ctx.Done():
		}
	}
	return l.measure(ctx, "discovery: until watchers know", func(ctx context.Context) error {
		if err := reg.Register(ctx, lease, benchInstance("watched", "one", 0)); err != nil {
			return err
		}
		rev := store.Rev
		for i := range l.watchers {
			ready.Add(1)
			watchers.Go(func() {
				first := true
				for b, err := range l.client(i).Watch(watching, prefix, sdk.WithPrefix(), sdk.WithRev(rev)) {
					if err != nil {
						l.fail(watching, err)
						break
					}
					if first { // the first event is the initial registration
						first = false
						ready.Done()
						continue
					}
					if len(b.Events) > 0 {
						l.add(time.Since(l.base) - time.Duration(began.Load()))
						if notified.Add(1) == int64(l.watchers) {
							all <- struct{}{}
						}
					}
				}
				if first {
					ready.Done()
				}
			})
		}
		ready.Wait()
		return nil
	}, func(ctx context.Context) {
		for n := 1; ctx.Err() == nil; n++ {
			change(ctx, n)
		}
	})
}
