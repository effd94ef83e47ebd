package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/grpclog"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/internal/member"
	"github.com/musterhq/muster/internal/runtimetune"
	"github.com/musterhq/muster/internal/systemd"
)

const (
	// closeTime is what an orderly stop may take: supervisors and test harnesses
	// expect the process gone 1.5 s after SIGTERM.
	closeTime = 1300 * time.Millisecond
	// closeLimit is when a stop that isn't orderly is over, too: what ignores
	// closeTime waits for a disk or for the processor, and a supervisor would kill
	// the process a few seconds later.
	closeLimit = 5 * time.Second
)

// AsEtcd tells whether the program was started under etcd's name, to stand in
// for it.
func AsEtcd(argv0 string) bool {
	return strings.TrimSuffix(filepath.Base(argv0), ".exe") == "etcd"
}

// Command is `muster server`.
func Command() *cobra.Command {
	cfg, parts := server.Default(), member.DefaultParts()
	cmd := &cobra.Command{
		Use:   "server",
		Short: "Run a member",
		Long: `Run a member of a cluster, or a cluster of its own.

Every flag is also an environment variable (MUSTER_DATA_DIR, else ETCD_DATA_DIR)
and a field of the YAML file given by --config-file. A flag wins over the
environment, the environment over the file.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return config.Usage(fmt.Errorf("unexpected argument %q: a member is told everything by flags", args[0]))
			}
			return nil
		},
		Version: server.EtcdVersion,
	}
	cmd.SetVersionTemplate(fmt.Sprintf("etcd Version: %s\nGit SHA: none, this is muster\nGo Version: %s\nGo OS/Arch: %s/%s\n",
		server.EtcdVersion, runtime.Version(), runtime.GOOS, runtime.GOARCH))
	cmd.InitDefaultVersionFlag()
	flags := settings(&cfg, &parts, cmd.Flags())
	cmd.SetUsageFunc(usage)
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return config.Usage(err) })
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		warnings, err := flags.Resolve(os.Environ())
		if err != nil {
			return config.Usage(err)
		}
		if flags.Given("dns-listen") {
			parts.RequireDNS()
		}
		if !flags.Given("data-dir") && AsEtcd(os.Args[0]) {
			cfg.DataDir = cfg.Name + ".etcd"
		}
		if AsEtcd(os.Args[0]) {
			warnings = append(warnings, asOpenAsEtcd(&cfg, flags)...)
		}
		if err := errors.Join(cfg.Validate(), parts.Validate()); err != nil {
			return config.Usage(err)
		}
		logs, err := cfg.OpenLog()
		if err != nil {
			return err
		}
		if cfg.Logger, err = server.NewLogger(logs, cfg.LogLevel, cfg.LogFormat); err != nil {
			return config.Usage(err)
		}
		// What gRPC has to say about connections and single calls is for who debugs them.
		asides := slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug).Writer()
		grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, asides))
		if cfg.MemoryLock {
			if err := lockMemory(); err != nil {
				return fmt.Errorf("--memory-mlock: %w", err)
			}
		}
		for _, w := range warnings {
			cfg.Logger.Warn(w)
		}
		if cfg.Sought() {
			if err := member.FindInitialCluster(cmd.Context(), &cfg, net.DefaultResolver); err != nil {
				return err
			}
		}
		cfg.Registry = prometheus.NewRegistry()
		if err := parts.Mount(&cfg); err != nil {
			return config.Usage(err)
		}
		return run(cmd.Context(), cfg, &parts)
	}
	return cmd
}

// settings are a member's flags, read as people type them.
func settings(cfg *server.Config, p *member.Parts, fs *pflag.FlagSet) *server.Flags {
	p.AddFlags(fs)
	flags := cfg.AddFlags(fs)
	config.Set(fs)
	return flags
}

// asOpenAsEtcd lets who stands in for etcd start as etcd would, and warns of what muster refuses.
func asOpenAsEtcd(cfg *server.Config, flags *server.Flags) (warnings []string) {
	if open := cfg.Exposed(); len(open) > 0 && !cfg.AllowInsecure {
		warnings = append(warnings, "listening without TLS, whoever gets there reads and writes everything: "+strings.Join(open, ", "))
	}
	cfg.AllowInsecure = true
	if !flags.Given("host-whitelist") {
		cfg.HostWhitelist = []string{"*"}
	}
	return warnings
}

// run serves until a signal or until the member can't go on. A process that
// ended on a signal has died of it to whoever started it, as etcd has (143 and
// 130 in a shell, success to systemd).
func run(ctx context.Context, cfg server.Config, p *member.Parts) error {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	sig, err := serve(ctx, cfg, p, signals)
	signal.Stop(signals)
	if err == nil && sig != nil {
		dieOf(sig)
	}
	return err
}

// dieOf lets the signal do what it does to a program that doesn't catch it. A
// container's first process is immune to its own signals: it just ends.
func dieOf(sig os.Signal) {
	if os.Getpid() == 1 {
		return
	}
	signal.Reset(sig)
	self, err := os.FindProcess(os.Getpid())
	if err == nil && self.Signal(sig) == nil {
		time.Sleep(time.Second) // it arrives before this is over
	}
}

// serve returns the signal that ended it, if one did.
func serve(ctx context.Context, cfg server.Config, p *member.Parts, signals chan os.Signal) (sig os.Signal, failure error) {
	load := runtimetune.New()
	load.Urgent = p.DNSAnswers
	cfg.OnTick, cfg.OnMemoryPressure = load.Tick, load.Squeeze
	// A signal while recovering ends that, too.
	opening, opened := context.WithCancel(ctx)
	type result struct {
		s   *server.Server
		err error
	}
	results := make(chan result, 1)
	go func() {
		s, err := server.Open(opening, cfg)
		results <- result{s, err}
	}()
	var r result
	select {
	case r = <-results:
		// Recovery leaves as much garbage as there is data: give it back now
		// rather than over the next minutes.
		go debug.FreeOSMemory()
	case sig = <-signals:
		cfg.Logger.Info("received signal; giving up starting", "signal", sig.String())
		opened()
		select {
		case r = <-results:
		case <-signals:
			os.Exit(1)
		case <-time.After(closeTime):
			return sig, nil
		}
		if r.s == nil {
			return sig, nil
		}
		signals <- sig
	}
	defer opened()
	if r.err != nil {
		return nil, r.err
	}

	ready := r.s.Ready()
	for serving := true; serving; {
		select {
		case <-ready:
			systemd.Tell(cfg.Logger, systemd.Ready)
			p.Announce(cfg.Logger, r.s.HTTPURLs())
			ready = nil
			load.Start()
			go systemd.Watch(opening, cfg.Logger, r.s.Alive)
			continue
		case sig = <-signals:
			cfg.Logger.Info("received signal; shutting down", "signal", sig.String())
		case <-r.s.Failed():
			// A removed member has done as it was told, and said so in its log: a
			// supervisor must not start it again.
			if failure = r.s.Err(); errors.Is(failure, node.ErrRemoved) {
				failure = nil
			}
		}
		systemd.Tell(cfg.Logger, systemd.Stopping)
		serving = false
	}
	go func() {
		<-signals
		os.Exit(1)
	}()
	closing, done := context.WithTimeout(ctx, closeTime)
	defer done()
	if err := closeWithin(closeLimit, func() error { return r.s.Close(closing) }); err != nil && failure == nil && !errors.Is(err, context.DeadlineExceeded) {
		failure = err
	}
	return sig, failure
}

// errCloseLimit is no loss: each start can follow a crash.
var errCloseLimit = errors.New("the member did not close in time and was left as a crash would leave it; nothing acknowledged is lost, the next start reads the log")

// closeWithin waits for the member to close, but not for ever.
func closeWithin(limit time.Duration, closeMember func() error) error {
	closed := make(chan error, 1)
	go func() { closed <- closeMember() }()
	giveUp := time.NewTimer(limit)
	defer giveUp.Stop()
	select {
	case err := <-closed:
		return err
	case <-giveUp.C:
		return fmt.Errorf("%w (after %v)", errCloseLimit, limit)
	}
}
