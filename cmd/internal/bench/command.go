package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/process/config"
)

func usagef(format string, args ...any) error { return config.Usage(fmt.Errorf(format, args...)) }

// Command returns the "muster bench" command.
func Command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bench",
		Short: "Measure a server's throughput, latency and cost per operation",
		Long: `Measure a server's throughput, latency and cost per operation.

If the endpoint is on this host, the CPU time and memory of the process that listens
on it are measured too. Ctrl-C stops the run and prints the results so far.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return config.Usage(err) })

	cmd.AddCommand(putCommand(), rangeCommand(), watchCommand(), leaseCommand(), grpcCommand(), dnsCommand(),
		queueCommand(), topicCommand(), discoveryCommand())

	for _, load := range cmd.Commands() {
		if load.Flags().Lookup("total") != nil {
			help.Group(load, "Run", "total duration rate clients conns seed server-pid write-out")
			help.Group(load, "Connection", "endpoints cacert cert key user")
		}
	}
	return cmd
}

// options holds the flags that the gRPC loads share.
type options struct {
	endpoints  []string
	conns      int
	clients    int
	total      int
	duration   time.Duration
	rate       float64
	seed       uint64
	serverPIDs []int
	output     string
	credentials

	addrs  []string // host:port of each endpoint
	access h2load.Access
}

// addFlags declares the flags that all benchmarks share. The usage strings refer to the benchmark's
// operations by the given noun, such as "puts".
func (o *options) addFlags(f *pflag.FlagSet, noun string) {
	f.StringSliceVar(&o.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "server endpoints, assigned to connections round-robin")
	f.IntVar(&o.conns, "conns", 100, "number of connections")
	o.credentials.addFlags(f)
	f.IntVar(&o.clients, "clients", 1000, "total number of clients, each with one operation in flight")
	o.addRunFlags(f, 100000, noun)
}

// addRunFlags declares the flags that every benchmark has. The parameter "total" is the default
// value of the --total flag.
func (o *options) addRunFlags(f *pflag.FlagSet, total int, noun string) {
	f.IntVar(&o.total, "total", total, "number of "+noun+" (0: run for --duration)")
	f.DurationVar(&o.duration, "duration", 0, "how long to run; overrides the default of --total")
	f.Uint64Var(&o.seed, "seed", 1, "random seed")
	f.IntSliceVar(&o.serverPIDs, "server-pid", nil, "IDs of the server processes to measure (default: the processes listening on local endpoints)")
	f.StringVarP(&o.output, "write-out", "w", "simple", "output format: simple or json")
}

// preRun adapts resolve to a PreRunE function.
func (o *options) preRun(cmd *cobra.Command, _ []string) error { return o.resolve(cmd) }

// resolve validates the flags and sets o.addrs and o.access.
func (o *options) resolve(cmd *cobra.Command) (err error) {
	f := cmd.Flags()
	if o.output != "simple" && o.output != "json" {
		return usagef("-w %s: use simple or json", o.output)
	}
	if o.duration > 0 && !f.Changed("total") {
		o.total = 0
	}
	if o.total <= 0 && o.duration <= 0 {
		return usagef("set --total or --duration")
	}
	if f.Lookup("clients") != nil && (o.conns < 1 || o.clients < o.conns) {
		return usagef("invalid --clients %d with --conns %d: use at least one connection, and at least one client per connection", o.clients, o.conns)
	}
	if o.rate < 0 {
		return usagef("--rate %v must not be negative: use 0 for no limit", o.rate)
	}
	o.addrs = nil
	secure := 0
	for _, e := range o.endpoints {
		addr, tls, err := address(e)
		if err != nil {
			return err
		}
		if tls {
			secure++
		}
		o.addrs = append(o.addrs, addr)
	}
	if secure > 0 && secure < len(o.endpoints) {
		return usagef("--endpoints %s: use https for all or for none", strings.Join(o.endpoints, ","))
	}
	if len(o.addrs) > 0 {
		o.access, err = o.credentials.access(cmd.Context(), o.addrs[0], secure > 0)
	}
	return err
}

// address returns an endpoint's host:port and whether it uses https.
func address(endpoint string) (addr string, secure bool, err error) {
	addr = endpoint
	if strings.Contains(endpoint, "://") {
		u, err := url.Parse(endpoint)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" {
			return "", false, usagef("endpoint %q: use host:port, http://host:port or https://host:port", endpoint)
		}
		addr, secure = u.Host, u.Scheme == "https"
	}
	if _, port, err := net.SplitHostPort(addr); err != nil || port == "" {
		return "", false, usagef("endpoint %q: use host:port", endpoint)
	}
	return addr, secure, nil
}

// load returns the h2load configuration for a load that calls the given gRPC method.
func (o *options) load(method string) h2load.Config {
	return h2load.Config{
		Addrs: o.addrs, Access: o.access, Conns: o.conns, Clients: o.clients, Method: method,
		Total: o.total, Duration: o.duration, Rate: o.rate,
	}
}

// Interruptible returns a context that is also cancelled by SIGINT and SIGTERM.
func Interruptible(cmd *cobra.Command) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM)
}

// measure runs a load, measures its cost and prints the result.
func (o *options) measure(cmd *cobra.Command, name string, cfg h2load.Config) error {
	ctx, stop := Interruptible(cmd)
	defer stop()
	m, err := o.meter()
	if err != nil {
		return err
	}
	p := NewProgress(cmd.ErrOrStderr(), name, o.total, o.duration)
	cfg.Begin, cfg.End, cfg.Progress = m.Begin, m.End, p.Show
	r, err := h2load.Run(ctx, cfg)
	p.Clear()
	if r.Begun == 0 && err != nil {
		return err
	}
	return errors.Join(err, o.print(ctx, cmd, m.Result(name, &r)))
}

// print prints a result. It returns an error if any operation failed.
func (o *options) print(ctx context.Context, cmd *cobra.Command, r *Result) error {
	r.Connections, r.Clients = o.conns, o.clients
	if ctx.Err() != nil {
		r.Interrupted = true
	}
	if err := r.Write(cmd.OutOrStdout(), o.output); err != nil {
		return err
	}
	if r.Failed > 0 {
		return fmt.Errorf("bench %s: %d operations failed; most frequent error: %s", r.Load, r.Failed, r.FirstError)
	}
	return nil
}
