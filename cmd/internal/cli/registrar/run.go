package registrar

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/registry"
	lib "github.com/musterhq/muster/registrar"
)

// runDrainDelay is short because container runtimes allow only ten seconds for the whole shutdown.
const runDrainDelay = 2 * time.Second

// runFlags describe one service.
type runFlags struct {
	name, ns, id, addr, node, version string
	ports, tags, meta, checks         []string
	weight, priority                  uint32
	zero                              registry.Zeros
	ttl, delay, timeout               time.Duration
	interval, checkTimeout            time.Duration
	worker                            bool
	rise, fall                        int
	leaseFile, apiUnix, apiHTTP       string
	stopSignal, killMode              string
}

func runCommand() *cobra.Command {
	var store storeFlags
	var f runFlags
	cmd := &cobra.Command{
		Use:   "run --name NAME --port [NAME=]PORT [flags] [-- COMMAND [ARG…]]",
		Short: "Register one service for as long as a command runs",
		Long: `Start a command, register one service for it, forward signals, and deregister the service when the command exits.
The exit code is that of the command. Without a command, the service stays registered until SIGTERM.
The command must stay in the foreground; if it daemonizes, the exit code is 1.
If the command fails and was the service's last instance, 'muster ctl doctor' reports the service as vanished.

On a host with an enrolled agent, the registrar needs no endpoints or token. It uses the agent's socket, and prints
the command that allows the service. It registers the service as soon as that has run.

SIGTERM and SIGINT drain the instance. After --drain-delay the command gets the signal, and the rest of its process
group follows in a way that lets running requests finish. A known server gets its own stop signal instead, which then
also starts the drain: SIGQUIT for nginx and php-fpm, SIGWINCH for Apache, SIGUSR1 for HAProxy, and SIGINT for
PostgreSQL. A second signal skips the delay, and a third kills the command. SIGHUP goes to the command alone.
If the command handles SIGUSR1 or SIGUSR2, that signal spares the children that do not.

A delay under 6s lowers the default DNS TTL, so that cached answers expire before the command stops. If the service
has set a TTL, the default delay grows to match it, up to 30s. As PID 1, or under a container's init or
supervisord, the registrar only warns about such a TTL, because 'docker stop' and supervisord kill after 10s.

The registrar can run as PID 1 of a container. A systemd unit needs KillMode=mixed and SuccessExitStatus=143.
With Type=notify, the unit is ready once the instance is registered and its checks pass, and so are /readyz and
/registered on --metrics-listen. With NotifyAccess=all, the command reports readiness instead. The command gets the
unit's sockets and feeds its watchdog, so WatchdogSec needs NotifyAccess=all.

The service is STARTING and gets no traffic until all of its checks have passed. A command without a check gets
traffic once its TCP port listens, or it listens on another, or after at most 60s, and loses it when the port closes.
It gets none while the registered address refuses connections because the port listens on another, such as 127.0.0.1.
If the port is only nominal, specify --check exec:true.

In these checks, PORT is a port's name or number, or host:port, and may be omitted for the only port:

  http:/path, https:/path   request the path on the port named after the scheme, or on the only port
  http://host:port/path     request that URL
  tcp:PORT, tls:PORT        connect, or also complete a TLS handshake
  udp:PORT                  send a datagram
  grpc:PORT[/SERVICE]       call the standard health service; grpcs uses TLS
  exec:COMMAND              run a command, which passes only with exit code 0
  alias:SERVICE             follow another service's health
  ttl:10s                   expect PUT $MUSTER_REGISTRAR_URL/v1/pass/ttl (or warn, or fail) that often
  {FIELD: VALUE, …}         define the check as in a file, with any of its fields

A lone unnamed port is named http if a plain HTTP check requests it.`,
		Example: `  muster registrar run --name web --port http=8080 \
    --check http:/healthz -- ./web --listen :8080
  muster registrar run --name db --port 5432 --check tcp --tag primary \
    --meta team=x -- postgres
  muster registrar run --name www --port 80 -- nginx -g 'daemon off;'
  muster registrar run --name cart --port 9090 \
    --check '{grpc: grpc, tls: {ca: ca.pem}}' -- ./cart
  muster registrar run --name mail --port 25 \
    --check '{exec: [./check_mailq], warn_codes: [1]}' -- ./mail
  muster registrar run --name job --port metrics=9100 --check ttl:30s -- ./job
  muster registrar run --name printer --addr 10.0.0.9 --port 9100`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if at := cmd.ArgsLenAtDash(); at > 0 || at < 0 && len(args) > 0 {
				return config.Usage(fmt.Errorf("unexpected argument %q: put -- before the command to run", args[0]))
			}
			logger, err := store.logger(cmd)
			if err != nil {
				return err
			}
			given := func(name string, value uint32) bool { return value == 0 && cmd.Flags().Changed(name) }
			f.zero = registry.Zeros{Weight: given("weight", f.weight), Priority: given("priority", f.priority)}
			cfg, err := f.config()
			if err != nil {
				return config.Usage(err)
			}
			stop, err := parseStopPolicy(f.stopSignal, f.killMode, cfg.Services[0].Ports)
			if err != nil {
				return config.Usage(err)
			}
			stop.followsTTL = !cmd.Flags().Changed("drain-delay")
			var ports *portCheck
			if len(args) > 0 { // without a command, the registrar does not decide when the service stops
				cfg.Services[0].DNSTTLHint = registry.DNSTTLHint(f.delay)
				ports = f.addPortCheck(&cfg.Services[0])
			}
			if err := store.apply(&cfg); err != nil {
				return err
			}
			if err := cfg.Normalize(); err != nil {
				return config.Usage(err)
			}
			if err := cfg.Validate(); err != nil {
				return config.Usage(err)
			}
			store.agent.Config = cfg
			if ports != nil {
				store.agent.Probe = ports.probe
				defer ports.start(cmd.Context())()
			}
			return serve(cmd.Context(), service{cfg: store.agent, command: args, stop: stop, logger: logger})
		},
	}
	fs := cmd.Flags()
	fs.StringVar(&f.name, "name", "", "service name (required)")
	fs.StringArrayVar(&f.ports, "port", nil,
		"port, such as http=8080 or dns=53/udp; may be repeated, "+
			"and a TCP and a UDP port may share a name (required without --worker)")
	fs.BoolVar(&f.worker, "worker", false, "register a service without a port")
	fs.StringVar(&f.ns, "ns", "", "namespace; also spelled --namespace (default \"default\")")
	config.Alias(fs, "namespace", "ns")
	fs.StringVar(&f.id, "id", "", "instance id (default NODE-NAME, or NODE-NAME-PORT for a second replica on a host)")
	fs.StringVar(&f.node, "node", "",
		"node name (default that of this host's agent, if it is the endpoint, else the host name)")
	fs.StringVar(&f.addr, "addr", "", "address to register: IP, host name, iface:NAME or cidr:PREFIX "+
		"(default the agent's, on its socket and in its network, else the local address used to reach the cluster)")
	fs.StringVar(&f.version, "version", "", "the service's version")
	fs.StringArrayVar(&f.tags, "tag", nil, "service tag; may be repeated, and may contain a comma only as in NAME=A,B")
	fs.StringArrayVar(&f.meta, "meta", nil, "metadata as key=value; may be repeated")
	fs.Uint32Var(&f.weight, "weight", 0, "load-balancing weight (default 100)")
	fs.Uint32Var(&f.priority, "priority", 0,
		"priority; a higher value makes a standby, which gets traffic only when the others cannot (default 10)")
	fs.StringArrayVar(&f.checks, "check", nil,
		"health check, such as http:/path, tcp, grpc or exec:COMMAND; may be repeated")
	fs.DurationVar(&f.interval, "check-interval", 0, "time between health checks (default 10s)")
	fs.DurationVar(&f.checkTimeout, "check-timeout", 0, "timeout of one health check (default 5s, at most the interval)")
	fs.IntVar(&f.rise, "rise", 0, "consecutive successful checks needed to mark the service healthy (default 2; the first result applies immediately)")
	fs.IntVar(&f.fall, "fall", 0,
		"consecutive failed checks needed to mark the service unhealthy (default 3; "+
			"unless it is higher, refused connections take the service out of traffic within seconds)")
	fs.DurationVar(&f.ttl, "ttl", 0,
		"how long the service stays registered if this process crashes; it becomes suspect sooner (default 30s)")
	fs.DurationVar(&f.delay, "drain-delay", runDrainDelay,
		"time between draining the service and stopping the command; "+
			"unless this flag is given, a DNS TTL that the service has set extends it")
	fs.DurationVar(&f.timeout, "stop-timeout", 0,
		"time to wait for the command and its process group to stop; the group is then killed "+
			"if the command still runs or this process is PID 1 (default 30s)")
	fs.StringVar(&f.stopSignal, "stop-signal", "",
		"signal that stops the command gracefully, and that also starts the drain: "+stopSignalNames+
			" (default a known server's own signal, else the signal received)")
	fs.StringVar(&f.killMode, "kill-mode", killAuto,
		"when the command's process group gets the stop signal: as the ports show a need (auto), "+
			"with the command (group), or once the command has exited (mixed)")
	fs.StringVar(&f.leaseFile, "lease-file", "", "file in which to save the lease ID, so that the lease can be reused after a crash")
	fs.StringVar(&f.apiUnix, "api-unix", "", "Unix socket on which to accept the command's status updates for ttl checks")
	fs.StringVar(&f.apiHTTP, "api-http", "",
		"loopback host:port on which any local program may report ttl checks "+
			"(default a free port, with a secret URL that only the command gets)")
	help.Group(cmd, help.GettingStarted, "name port worker check endpoints enroll-file")
	help.Group(cmd, "Service", "addr ns id node tag meta version weight priority")
	help.Group(cmd, "Health checks", "check-* fall rise early-detection api-*")
	help.Group(cmd, "Stopping", "drain-delay stop-signal kill-mode stop-timeout ttl lease-file")
	store.add(cmd)
	return cmd
}

// config returns the unvalidated configuration that the flags describe.
func (f *runFlags) config() (lib.Config, error) {
	s := lib.ServiceConfig{
		Name: f.name, NS: f.ns, ID: f.id, Version: f.version, Addr: f.addr, Tags: f.tags, Weight: f.weight, Priority: f.priority, Zero: f.zero,
		Ports: map[string]lib.Port{}, Meta: map[string]string{},
		Trust: lib.TrustRoot, // whoever sets the flags can also choose the command
	}
	if f.name == "" || len(f.ports) == 0 && !f.worker {
		return lib.Config{}, fmt.Errorf("no service to register: specify --name and --port, such as --name web --port http=8080")
	}
	if f.worker && len(f.ports) > 0 {
		return lib.Config{}, fmt.Errorf("--worker and --port cannot be used together: a worker is a service without ports")
	}
	numbers := map[string]string{} // as given, by name
	for _, p := range f.ports {
		name, num, ok := strings.Cut(p, "=")
		if !ok {
			name, num = "", p
		}
		port, err := lib.ParsePort(num)
		if err != nil {
			return lib.Config{}, fmt.Errorf("--port %s: %w", p, err)
		}
		if earlier, ok := numbers[name]; ok {
			num = earlier + "," + num
			if port, err = lib.ParsePort(num); err != nil {
				return lib.Config{}, fmt.Errorf("--port %s: the port name %q is used twice: "+
					"each port needs a unique name, except for a TCP and a UDP port", p, name)
			}
		}
		s.Ports[name], numbers[name] = port, num
	}
	for _, tag := range f.tags {
		// A tag with '=' is a setting for a program such as Traefik.
		if strings.Contains(tag, ",") && !strings.Contains(tag, "=") {
			return lib.Config{}, fmt.Errorf("--tag %s looks like a list: %s", tag, adviseOnTags(tag))
		}
	}
	for _, m := range f.meta {
		k, v, ok := strings.Cut(m, "=")
		if !ok {
			return lib.Config{}, fmt.Errorf("invalid --meta %s: use the form key=value", m)
		}
		s.Meta[k] = v
	}
	var err error
	if s.Checks, err = f.parseChecks(); err != nil {
		return lib.Config{}, err
	}
	nameHTTPPort(&s)
	ttlCheck := slices.ContainsFunc(s.Checks, func(c lib.CheckConfig) bool { return c.TTL != 0 })
	cfg := lib.Config{
		Node: lib.NodeConfig{Name: f.node}, Lease: lib.LeaseConfig{TTL: f.ttl, File: f.leaseFile},
		Drain: lib.DrainConfig{Delay: &f.delay, Timeout: f.timeout}, API: lib.APIConfig{Unix: f.apiUnix, HTTP: f.apiHTTP},
		Services: []lib.ServiceConfig{s},
	}
	if ttlCheck && f.apiUnix == "" && f.apiHTTP == "" {
		cfg.API.HTTP = "127.0.0.1:0"
	}
	return cfg, nil
}

// childEnv returns the environment of the wrapped command.
func childEnv(url, socket string) []string {
	env := os.Environ()
	if url != "" {
		env = append(env, "MUSTER_REGISTRAR_URL="+url)
	}
	if socket != "" {
		env = append(env, "MUSTER_REGISTRAR_SOCKET="+socket)
	}
	return env
}

// adviseOnTags returns the advice to give each item of a comma-separated list its own flag.
func adviseOnTags(list string) string {
	var flags []string
	for item := range strings.SplitSeq(list, ",") {
		if item = strings.TrimSpace(item); item != "" {
			flags = append(flags, "--tag "+termescape.ShellWord(item))
		}
	}
	if len(flags) == 0 {
		return "omit the flag"
	}
	return "use " + strings.Join(flags, " ")
}
