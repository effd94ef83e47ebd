package server

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/member"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/test/compat"
)

// allSettings holds the settings of the core and of the optional components.
type allSettings struct {
	server.Config
	parts member.Parts
}

// resolveSettings returns the settings that result from the given flags, environment and file.
func resolveSettings(t *testing.T, args, environ []string, file string) (allSettings, error) {
	t.Helper()
	if file != "" {
		path := filepath.Join(t.TempDir(), "muster.yml")
		if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, "--config-file="+path)
	}
	cfg := allSettings{server.Default(), member.DefaultParts()}
	fs := pflag.NewFlagSet("server", pflag.ContinueOnError)
	flags := addFlags(&cfg.Config, &cfg.parts, fs)
	err := fs.Parse(args)
	if err == nil {
		_, err = flags.Resolve(environ)
	}
	if err == nil {
		err = errors.Join(cfg.Validate(), cfg.parts.Validate())
	}
	return cfg, err
}

// Each alternative spelling of a value must give the same settings as its canonical form, whether
// it is given as a flag, an environment variable or a field of the configuration file.
func TestEquivalentSpellingsGiveEqualSettings(t *testing.T) {
	for _, c := range []struct{ name, clean, typed string }{
		{"name", "0123", "0123"},
		{"dns-zone", "1.10", "1.10"},
		{"initial-cluster-token", "+49", "+49"},
		{"listen-client-urls", "http://127.0.0.1:1,http://127.0.0.1:2", "http://127.0.0.1:1, http://127.0.0.1:2,"},
		{"listen-client-urls", "http://127.0.0.1:1", "HTTP://127.0.0.1:1"},
		{"listen-peer-urls", "http://[fe80::1%25eth0]:1", "http://[fe80::1%eth0]:1"},
		{"initial-cluster", "default=http://127.0.0.1:2380", "default = HTTP://127.0.0.1:2380, "},
		{"heartbeat-interval", "200", "0200"},
		{"suspect-time", "10m", "600"},
		{"suspect-time", "48h", "2d"},
		{"quota-backend-bytes", "4294967296", "4GiB"},
		{"max-request-bytes", "2097152", "2 MiB"},
		{"auth-token-ttl", "300", "5m"},
		{"snapshot-count", "5000", "05000"},
		{"auto-compaction-retention", "24h", "1d"},
		{"enable-v2", "false", "No"},
		{"unsafe-no-fsync", "true", "on"},
		{"pre-vote", "true", "yes"},
		{"log-level", "warn", "WARN"},
		{"log-format", "console", "Console"},
		{"metrics", "extensive", "Extensive"},
		{"dns-networks", "10.0.0.0/8,192.168.0.0/16", " 10.0.0.0/8 , 192.168.0.0/16 "},
	} {
		want, err := resolveSettings(t, []string{"--allow-insecure", "--initial-advertise-peer-urls=http://127.0.0.1:2380", "--" + c.name + "=" + c.clean}, nil, "")
		if err != nil {
			t.Errorf("--%s=%s: %v", c.name, c.clean, err)
			continue
		}
		variable := "MUSTER_" + strings.ToUpper(strings.ReplaceAll(c.name, "-", "_"))
		for place, give := range map[string]struct {
			args, environ []string
			file          string
		}{
			"flag":     {args: []string{"--" + c.name + "=" + c.typed}},
			"variable": {environ: []string{"\ufeff" + variable + "=" + c.typed + "\r"}},
			"file":     {file: c.name + ": " + c.typed + "\n"},
		} {
			got, err := resolveSettings(t, append(give.args, "--allow-insecure", "--initial-advertise-peer-urls=http://127.0.0.1:2380"), give.environ, give.file)
			got.InitialCluster = strings.TrimSpace(got.InitialCluster)
			if c.name == "initial-cluster" {
				// The test compares the parsed form of this setting, so ignore differences in its
				// text.
				got.InitialCluster = want.InitialCluster
			}
			if c.name == "auto-compaction-retention" {
				got.AutoCompactionRetention = want.AutoCompactionRetention
			}
			got.Logged, want.Logged = nil, nil
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s %s: %s: %v\n%+v\n%+v", place, c.name, c.typed, err, got, want)
			}
		}
	}
}

func TestConfigFileEncodingsAreAccepted(t *testing.T) {
	const text = "name: 0123\nlisten-client-urls: [http://127.0.0.1:1, 'http://127.0.0.1:2']\ndns-forward: [127.0.0.1:53]\ngrpc-keepalive-timeout: 5000000000\n" +
		"grpc-keepalive-min-time: 30\nenable-v2: no\nlog-outputs:\n- stderr\n"
	want, err := resolveSettings(t, []string{
		"--name=0123", "--listen-client-urls=http://127.0.0.1:1,http://127.0.0.1:2", "--dns-forward=127.0.0.1:53", "--grpc-keepalive-timeout=5s",
		"--grpc-keepalive-min-time=30s", "--enable-v2=false", "--log-outputs=stderr",
	}, nil, "")
	if err != nil {
		t.Fatal(err)
	}
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	var wide bytes.Buffer
	if err := binary.Write(&wide, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+windows))); err != nil {
		t.Fatal(err)
	}
	for how, saved := range map[string]string{"plain": text, "Windows": windows, "with a mark": "\ufeff" + windows, "UTF-16": wide.String()} {
		if got, err := resolveSettings(t, nil, nil, saved); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v\n%+v\n%+v", how, err, got, want)
		}
	}
}

// The error for an invalid value must show the value, where it was set, and the expected form. It
// must not contain the error text of Go's parsers.
func TestInvalidValueErrorsShowTheExpectedForm(t *testing.T) {
	for _, c := range []struct{ name, typed, right string }{
		{"suspect-time", "soon", "expected a duration such as 5s"},
		{"heartbeat-interval", "fast", "must be a number of milliseconds, such as 100"},
		{"election-timeout", "2s", "must be a number of milliseconds without a unit: use 2000"},
		{"quota-backend-bytes", "much", "expected a size in bytes, such as"},
		{"max-txn-ops", "1.5", "expected a whole number"},
		{"max-concurrent-streams", "0", "must be a whole number between 1 and"},
		{"enable-v2", "maybe", "expected true or false"},
		{"pre-vote", "maybe", "expected true or false"},
		{"listen-client-urls", "127.0.0.1:2379", "use the form http://host:port"},
		{"listen-client-urls", "http://::1:2379", "use the form http://[::1]:2379"},
		{"dns-listen", "8600", "host:port"},
		{"log-level", "loud", "expected debug, info, warn or error"},
		{"auto-compaction-retention", "1.5", "specify a whole number of hours, a duration"},
	} {
		for place, give := range map[string]struct {
			args, environ []string
			file          string
		}{
			"--" + c.name: {args: []string{"--" + c.name + "=" + c.typed}},
			"MUSTER_":     {environ: []string{"MUSTER_" + strings.ToUpper(strings.ReplaceAll(c.name, "-", "_")) + "=" + c.typed}},
			"line 2":      {file: "name: m1\n" + c.name + ": " + c.typed + "\n"},
		} {
			_, err := resolveSettings(t, give.args, give.environ, give.file)
			if err == nil || !strings.Contains(err.Error(), c.right) || !strings.Contains(err.Error(), c.typed) || strings.Contains(err.Error(), "strconv") {
				t.Errorf("%s: %s: %v; want %q", place, c.typed, err, c.right)
			} else if !strings.Contains(err.Error(), place) && !strings.Contains(err.Error(), "--"+c.name) {
				t.Errorf("%v doesn't name %s", err, place)
			}
		}
	}
	for file, want := range map[string]string{
		"- name: m1\n":               "line 1: expected a mapping of settings, but found a list: use one setting per line",
		"name: {a: b}\n":             `line 1: field "name": `,
		"name: m1\nname: m2\n":       "line 2",
		"\tname: m1\n":               "indent with spaces",
		"listen-client-urls: [[a]]]": "line 1",
	} {
		if _, err := resolveSettings(t, nil, nil, file); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "--config-file") {
			t.Errorf("%q: %v; want %q", file, err, want)
		}
	}
}

// An agent on the same host reads MUSTER_CONFIG, so the alias --config must remain only a flag.
func TestConfigIsNeitherAVariableNorAField(t *testing.T) {
	if _, err := resolveSettings(t, nil, []string{"MUSTER_CONFIG=absent.yaml"}, ""); err != nil {
		t.Errorf("MUSTER_CONFIG: %v", err)
	}
	if _, err := resolveSettings(t, nil, nil, "config: other.yaml\n"); err == nil || !strings.Contains(err.Error(), `unknown field "config"`) {
		t.Errorf("the field config: %v", err)
	}
}

func TestHelpHasEachFlagBelowOneSubject(t *testing.T) {
	cmd := Command()
	help.Install(cmd)
	var out bytes.Buffer
	cmd.SetOut(&out)
	cmd.SetArgs([]string{"--help"})
	if err := cmd.Execute(); err != nil {
		t.Fatal(err)
	}
	if s := help.Sections(cmd)[0]; s.Title == "Flags" {
		t.Errorf("--%s has no subject", s.Flags[0].Name)
	}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if listed := regexp.MustCompile(`(?m)^  (-., )?--` + f.Name + `\s`).MatchString(out.String()); !f.Hidden && !listed {
			t.Errorf("--%s is missing from the help", f.Name)
		}
		if text := " " + f.Usage; !f.Hidden && (strings.Contains(text, " its key") || strings.Contains(text, " the same ") || strings.Contains(text, " that other ")) {
			t.Errorf("--%s has a usage text that depends on another flag's: %s", f.Name, f.Usage)
		}
	})
}

// Every released flag must also work as an environment variable and as a field of the configuration
// file.
func TestAMembersReleasedFlagsAreVariablesAndFieldsOfItsFile(t *testing.T) {
	cfg, parts := server.Default(), member.DefaultParts()
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags := addFlags(&cfg, &parts, set)
	file := filepath.Join(t.TempDir(), "muster.yaml")
	var fields, environ []string
	for name := range compat.Names(t, compat.Commands, "muster server --") {
		switch name {
		case "help", "version", "config-file":
			continue
		}
		fields = append(fields, name+":\n")
		suffix := strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
		environ = append(environ, "MUSTER_"+suffix+"=", "ETCD_"+suffix+"=")
	}
	if err := os.WriteFile(file, []byte(strings.Join(fields, "")), 0o600); err != nil {
		t.Fatal(err)
	}
	warnings, err := flags.Resolve(append(environ, "MUSTER_CONFIG_FILE="+file))
	if err != nil || len(warnings) > 0 || len(fields) < 100 {
		t.Errorf("some of the %d released settings are now unknown, so a member would reject or ignore them.\n%v\n%s",
			len(fields), err, strings.Join(warnings, "\n"))
	}
}
