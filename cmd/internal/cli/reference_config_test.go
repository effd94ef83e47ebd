package cli

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/template"
)

// A daemon says how the flags of a command correspond to variables and to keys of its file.
type daemon struct {
	title, command, intro string
	args                  []string // what the command needs before it reads its variables
	variable              func(flag string) string
	key                   func(flag string) string // nil if there is no file
}

// except returns name for all flags but the given ones.
func except(name func(string) string, flags ...string) func(string) string {
	return func(flag string) string {
		if slices.Contains(flags, flag) {
			return ""
		}
		return name(flag)
	}
}

func prefixed(prefix string) func(string) string {
	return func(flag string) string { return config.Variable(prefix, flag) }
}

func sameName(flag string) string { return flag }

func registrarVariable(flag string) string {
	if flag == "endpoints" || strings.Contains(flag, "log-") {
		return config.Variable(config.Prefix, flag)
	}
	return ""
}

var documentedDaemons = []daemon{
	{
		title: "Server", command: "server", variable: prefixed("MUSTER_"), key: except(sameName, "config-file"),
		intro: `Each variable may also begin with ETCD_ instead of MUSTER_; if both are set, MUSTER_ wins. The file is YAML, and may be
etcd's, with its sections for client and peer TLS. [etcd flags](etcd-flags.md) lists the flags that are accepted but have no effect.`,
	},
	{
		title: "Agent", command: "agent", variable: prefixed("MUSTER_"), key: except(sameName, "config"),
		intro: `The file is YAML. A key such as "dns-listen" may also be written "dns_listen" or "dns: {listen: …}". The file can have
[further sections](#sections-of-the-files). [The guide](../guides/agent.md#reload) says which settings a reload can change.`,
	},
	{
		title: "Registrar", command: "registrar", args: []string{"--config=absent.yaml"}, variable: registrarVariable,
		key: func(flag string) string {
			return map[string]string{
				"endpoints": "store.endpoints", "cacert": "store.tls.ca", "cert": "store.tls.cert", "key": "store.tls.key",
				"user": "store.user", "password-file": "store.password_file",
			}[flag]
		},
		intro: `Most settings exist only in [the file](#sections-of-the-files). As an exception to the precedence, the file's endpoints override
MUSTER_ENDPOINTS. [The command "registrar run"](commands.md#muster-registrar-run) has flags instead of a file, and reads the same variables.`,
	},
	{
		title: "Link", command: "link", args: []string{"eu"}, variable: except(prefixed("MUSTER_LINK_"), "accept-source"),
		intro: `A link has no file. In MUSTER_LINK_KEYS, spaces separate the pairs. If a flag gives any credential for the local cluster,
the variables for all of those credentials are ignored. The logging settings fall back on variables such as MUSTER_LOG_LEVEL.`,
	},
	{
		title: "Backup process", command: "backup run", variable: prefixed("MUSTER_BACKUP_"),
		intro: `A backup process has no file. If a flag gives any credential for the cluster,
the variables for all of those credentials are ignored.
The logging settings fall back on variables such as MUSTER_LOG_LEVEL. S3 keys come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.`,
	},
}

// prose sets the variables and the quoted words of a paragraph as code.
func prose(text string) string {
	text = regexp.MustCompile(`\b(MUSTER|ETCDCTL|ETCD|AWS)_[A-Z_]*`).ReplaceAllString(text, "`$0`")
	return strings.ReplaceAll(text, `"`, "`") + "\n\n"
}

func TestConfigurationReference(t *testing.T) {
	var b strings.Builder
	b.WriteString(prose(`# Configuration

This page lists the settings of the [server](#server), the [agent](#agent), the [registrar](#registrar), the [link](#link) and the
[backup process](#backup-process). [Commands](commands.md) has the flags of all other commands.

A flag overrides an environment variable, which overrides the configuration file, which overrides the default. An empty variable counts
as unset. A duration may be written as "90s", "2d" or a number of seconds, and a size as "2MiB". Most lists are separated by commas.
Every daemon but the server uses MUSTER_ENDPOINTS or ETCDCTL_ENDPOINTS in place of the default endpoint 127.0.0.1:2379.
The gateway and grpc-proxy ignore a list that has their own port, unless that is 2379 on other hosts.

## Mistyped settings

A program does not start with one of these, and its error names the remedy:

- An unknown variable that one character separates from that of an unset flag, such as MUSTER_DATADIR, or
  ETCDCTL_ENDPOINT for "muster ctl". Kubernetes' service links and the variables of Muster's other programs are exempt.
  Under the name "etcdctl", the command runs.
- A path or name that ends in a comment, such as "/data # fast disk" in an environment file. A directory or name in a
  flag is checked too, because a unit may fill the flag from that file.
- In a variable or a file, a path, name, tag or prefix that begins with a typographic quote, such as "“/data”", and a
  list item with a full-width comma, such as "[a，b]".

To use such a value on purpose, quote it in the YAML file, or create the directory first. Flags accept typographic
quotes and full-width commas. Keys, labels, passwords, commands, API requests and paths that already exist may hold any
character. A mistyped file in "--services-dir" does not stop the agent, which keeps the file's last valid version.`))
	for _, d := range documentedDaemons {
		fmt.Fprintf(&b, "## %s\n\nThese are the settings of [`muster %s`](commands.md#muster-%s).\n%s", d.title, d.command, strings.ReplaceAll(d.command, " ", "-"), prose(d.intro))
		for _, s := range help.Sections(findCommand(t, d.command)) {
			header := []string{"Flag", "Variable", "Key in the file", "Default", "Description"}
			if d.key == nil {
				header = slices.Delete(header, 2, 3)
			}
			var rows [][]string
			for _, f := range s.Flags {
				if f.Name == "version" {
					continue
				}
				row := []string{code("--" + f.Name), code(d.variable(f.Name))}
				if d.key != nil {
					row = append(row, code(d.key(f.Name)))
				}
				rows = append(rows, append(row, defaultAndUsage(f)...))
			}
			if rows == nil {
				continue
			}
			if s.Title != "Flags" {
				fmt.Fprintf(&b, "### %s: %s\n\n", d.title, s.Title)
			}
			writeTable(&b, header, rows)
		}
	}
	b.WriteString(prose(`## Sections of the files

The agent's and the registrar's files have the keys below.
[Service definitions](../guides/registrar.md) shows each with its default, and
[Health checks](../guides/checks.md) explains the checks. Only the agent has "templates", which [Files from templates](../guides/templates.md#settings)
explains. Flags override the keys for the same setting.`))
	writeTable(&b, []string{"Key", "Value"}, append(fileKeys("", reflect.TypeFor[registrar.Config]()), fileKeys("templates", reflect.TypeFor[[]template.File]())...))
	checkReference(t, "configuration.md", b.String())
}

// describedDefault matches the end of a flag's usage if it describes the default in words.
var describedDefault = regexp.MustCompile(` \(default:? ([^()]+)\)$`)

func defaultAndUsage(f *pflag.Flag) []string {
	_, usage := pflag.UnquoteUsage(f)
	if m := describedDefault.FindStringSubmatch(usage); m != nil {
		return []string{markdown(m[1]), markdown(strings.TrimSuffix(usage, m[0]))}
	}
	return []string{code(strings.Trim(f.DefValue, "[]")), markdown(usage)}
}

// fileKeys returns a row for each key that a value of the given type can have in a YAML file.
func fileKeys(path string, of reflect.Type) (rows [][]string) {
	switch {
	case of.Kind() == reflect.Pointer:
		return fileKeys(path, of.Elem())
	case of.Kind() == reflect.Slice && of.Elem().Kind() == reflect.Struct:
		return fileKeys(path+"[]", of.Elem())
	case of.Kind() != reflect.Struct:
		return [][]string{{code(path), describeType(of)}}
	}
	for f := range of.Fields() {
		if name, _, _ := strings.Cut(f.Tag.Get("yaml"), ","); name != "-" && f.IsExported() {
			rows = append(rows, fileKeys(strings.Trim(path+"."+name, "."), f.Type)...)
		}
	}
	return rows
}

func describeType(of reflect.Type) string {
	switch {
	case of == reflect.TypeFor[time.Duration]():
		return "duration"
	case of == reflect.TypeFor[registrar.Port]():
		return "port"
	case of.Kind() == reflect.Slice:
		return "list of " + describeType(of.Elem()) + "s"
	case of.Kind() == reflect.Map:
		return "mapping of names to " + describeType(of.Elem()) + "s"
	case of.Kind() == reflect.Bool:
		return "true or false"
	case of.Kind() == reflect.String:
		return "string"
	}
	return "number"
}

// The reference derives the variables' names by its own rules. A daemon reads a variable if it
// rejects an invalid value, which it does before it opens any file or connection.
func TestDaemonsReadTheDocumentedVariables(t *testing.T) {
	for _, d := range documentedDaemons {
		var env []string
		for _, s := range help.Sections(findCommand(t, d.command)) {
			for _, f := range s.Flags {
				if kind := f.Value.Type(); d.variable(f.Name) != "" && f.Name != "version" && (kind == "bool" || kind == "duration" || kind == "int") {
					env = append(env, d.variable(f.Name)+"=?")
				}
			}
		}
		out, err := command(t, "muster", env, append(strings.Fields(d.command), d.args...)...).CombinedOutput()
		for _, variable := range env {
			if name := strings.TrimSuffix(variable, "?"); err == nil || !strings.Contains(string(out), name) {
				t.Errorf("muster %s does not reject %s: %v, %s", d.command, variable, err, out)
			}
		}
	}
}
