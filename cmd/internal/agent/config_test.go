package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func configFrom(t *testing.T, text string, variables map[string]string, flags assignments) (*settings, error) {
	file := filepath.Join(t.TempDir(), "agent.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	flags["config"] = assignment{values: []string{file}}
	return loadAndValidate(func() (*settings, error) {
		return loadSettings(flags, func(name string) string { return variables[name] })
	})
}

func TestAFlagOverridesAVariableAndAVariableTheFile(t *testing.T) {
	c, err := configFrom(t, "store: {endpoints: [a:1], tls: {ca: ca.pem}}\nmax_stale: 2d\ncors: [x, y]\ndns: {ttl: 1, zone: file., negative_ttl: 7}\nlease: {ttl: 9}",
		map[string]string{"MUSTER_DNS_TTL": "2", "MUSTER_DNS_ZONE": "variable.", "MUSTER_CORS": "z"}, assignments{"dns-ttl": {values: []string{"3"}}})
	if err != nil {
		t.Fatal(err)
	}
	for flag, want := range map[string]string{
		"dns-ttl": "3s", "dns-zone": "variable.", "dns-negative-ttl": "7s", "cors": "[z]", "max-stale": "48h0m0s",
		"endpoints": "[a:1]", "cacert": "ca.pem", "lease-ttl": "9s",
	} {
		if got := c.schema.flags.Lookup(flag).Value.String(); got != want {
			t.Errorf("%s: got %s, want %s", flag, got, want)
		}
	}
}

func TestConfigFileErrorsNameTheSetting(t *testing.T) {
	for text, want := range map[string]string{
		"[a]":                       "the file is",
		"\ndns-lisen: x":            `line 2: unknown setting "dns-lisen"`,
		"dns: {lisen: x}":           "valid keys are advertise, alt-zone, forward, listen",
		"dns: on":                   "dns is a section",
		"dns-ttl: [1]":              "specify a single value",
		"dns-ttl: {a: b}":           "specify a single value",
		"dns-ttl: soon":             `line 1: dns-ttl: "soon"`,
		"dns-ttl: 1\ndns: {ttl: 2}": "set twice",
		"node: {nam: x}":            `node: unknown field "nam"`,
		"config: other.yaml":        "unknown setting",
		"http-listen: 0.0.0.0:1":    "not a loopback address",
		"http-listen: ':1'":         "not a loopback address",
		"max-stale: 0":              "--max-stale",
		"default-user: a":           "must be set together",
		"user: a":                   "has no password",
		"user: a:b\ndefault: {user: a, password-file: f}": "the agent's own user",
	} {
		if _, err := configFrom(t, text, nil, assignments{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}
