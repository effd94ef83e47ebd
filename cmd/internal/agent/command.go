package agent

import (
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/process/config"
)

// Command returns the `muster agent` command.
func Command() *cobra.Command {
	commandLine := assignments{}
	cmd := &cobra.Command{
		Use:   "agent",
		Short: "Register this host's services and answer its lookups, even while the cluster is down",
		Long: `Run the agent on every host. It keeps the host's services registered and serves DNS, HTTP and etcd clients on the configured
addresses. It caches the registry on disk, so lookups keep working without the cluster, even after a reboot.

With --enroll-file, the first start trades a token for this host's identity, whose certificate renews itself. The agent then
needs no --endpoints or credentials, and serves DNS on 127.0.0.1:8600 unless --dns-listen is set or a member serves it.

Every flag can also be set as an environment variable or in the configuration file: --dns-listen, MUSTER_DNS_LISTEN, dns-listen.
Flags override environment variables, which override the file. Services are listed in the file.

SIGTERM leaves the services registered, and the next process takes them over. Run 'muster agent drain --wait' before the host
shuts down. SIGHUP reloads the file. The members of a cluster run 'muster server'.`,
		Example: `  muster agent --enroll-file token --service web:8080/healthz
  muster agent --endpoints 10.0.0.1:2379 --dns-listen 127.0.0.1:8600 \
    --http-listen 127.0.0.1:8521
  muster agent --config agent.yaml

  # agent.yaml
  endpoints: [10.0.0.1:2379, 10.0.0.2:2379, 10.0.0.3:2379]
  dns-listen: 127.0.0.1:8600
  services:
    - {name: web, ports: {http: 8080}, checks: [{http: /healthz}]}`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return run(cmd, loader(commandLine))
		},
	}
	addSettingFlags(cmd, commandLine)
	help.Group(cmd, help.GettingStarted, "enroll-file endpoints service services-dir config data-dir")
	help.Group(cmd, "This host and its services",
		"node-* lease-* expire-with-lease early-detection host-record services-api api-* kubernetes-annotations")
	help.Group(cmd, "DNS", "dns-listen dns-forward dns-*")
	help.Group(cmd, "Cache", "follow pin max-stale probe-suspects")
	help.Group(cmd, "HTTP API", "http-listen default-user default-password-file cors host-whitelist")
	help.Group(cmd, "Consul's API", "consul-listen consul-* default-user-networks")
	help.Group(cmd, "etcd's API", "etcd-listen etcd-prefixes etcd-*")
	help.Group(cmd, "Containers", "docker* kubernetes kubernetes-allow-ns")
	help.Group(cmd, "TCP gateway", "gateway-listen gateway-*")
	help.Group(cmd, "Credentials without enrollment", "cacert cert key user password-file")
	help.Group(cmd, "Access from the network", allowInsecureFlag)
	help.Group(cmd, "Logs and metrics", "metrics-listen log-level log-* enable-log-rotation")
	cmd.AddCommand(statusCommand(), checksCommand(), drainCommand(), reloadCommand(), maintenanceCommand(), acceptClusterCommand(), validateCommand())
	return cmd
}

// addSettingFlags gives cmd a flag for each setting, whose arguments are recorded in commandLine.
func addSettingFlags(cmd *cobra.Command, commandLine assignments) {
	newConfig(allParts()...).schema.flags.VisitAll(func(f *pflag.Flag) {
		f.Value = recorded{f.Value, f.Name, commandLine}
		if f.DefValue == "[]" {
			f.DefValue = ""
		}
		cmd.Flags().AddFlag(f)
	})
	config.Alias(cmd.Flags(), "config-file", "config")
}

// loader returns a function that reads the settings anew each time.
func loader(commandLine assignments) func() (*settings, error) {
	env := config.ParseEnv(os.Environ())
	readToken := daemonid.TakeVariable(exchange.TokenVariable)
	return func() (*settings, error) {
		c, err := loadSettings(commandLine, config.Getenv)
		if err == nil {
			c.enroll.read = readToken
			err = c.checkVariables(env)
		}
		return c, err
	}
}

// A recorded wraps a flag's value and remembers the arguments given for that flag on the command
// line, so that each configuration reload can apply them again.
type recorded struct {
	pflag.Value
	name string
	into assignments
}

func (r recorded) Set(v string) error {
	r.into[r.name] = assignment{"--" + r.name, append(r.into[r.name].values, v)}
	return r.Value.Set(v)
}
