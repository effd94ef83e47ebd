package server

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/parse"
)

// An ignoredFlag is an etcd setting that has no effect in Muster. It is accepted because start
// scripts and etcd's sample configuration contain it. A value that asks for something other than
// Muster's behaviour causes one warning.
type ignoredFlag struct {
	reason  string // why the setting has no effect
	boolean bool
	// defaults lists the values that cause no warning: etcd's default, and values that match
	// Muster's behaviour.
	defaults []string
	// allowed, if not nil, lists the only values that are safe to ignore. Others are errors.
	allowed []string
	// silent suppresses the warning for a flag that only modifies another ignored flag.
	silent bool
	value  string
}

func (m *ignoredFlag) String() string { return m.value }

func (m *ignoredFlag) Type() string { return "string" }

func (m *ignoredFlag) Set(s string) error {
	if m.boolean {
		b, err := parse.Bool(s)
		if err != nil {
			return err
		}
		s = strconv.FormatBool(b)
	}
	if m.allowed != nil && s != "" && !slices.Contains(m.allowed, s) {
		return fmt.Errorf("%q is not supported: %s", s, m.reason)
	}
	m.value = s
	return nil
}

// warning returns the warning for the flag's value, or "" if none is needed.
func (m *ignoredFlag) warning() string {
	if m.value == "" || m.silent || slices.Contains(m.defaults, m.value) || slices.Contains(m.allowed, m.value) {
		return ""
	}
	return "this flag has no effect: " + m.reason
}

func ignoredFlags() map[string]ignoredFlag {
	const (
		noBackend   = "the state is held in memory, and each checkpoint is written as a new file with no unused pages"
		compaction  = "compaction runs between batches of writes"
		hashCheck   = "members already compare hashes of their data continuously"
		peerTimeout = "a connection between members is closed after two seconds without traffic"
		proxy       = "the v2 proxy was removed from etcd and is not implemented"
		keepalive   = "--discovery-request-timeout detects lost connections"
		v2          = "etcd's v2 discovery service is not implemented: use --discovery-token with --discovery-endpoints, or --discovery-srv"
	)
	return map[string]ignoredFlag{
		"max-snapshots":                        {reason: "the two newest checkpoints are always kept", defaults: []string{"2", "5"}},
		"max-wals":                             {reason: "log entries are kept from the second-newest checkpoint onward", defaults: []string{"5"}},
		"snapshot-catchup-entries":             {reason: "log entries are kept from the second-newest checkpoint onward", defaults: []string{"5000"}},
		"backend-batch-interval":               {reason: noBackend, defaults: []string{"0", "0s"}},
		"backend-batch-limit":                  {reason: noBackend, defaults: []string{"0"}},
		"backend-bbolt-freelist-type":          {reason: noBackend, defaults: []string{"map"}},
		"bootstrap-defrag-threshold-megabytes": {reason: "Skipping defragmentation, as " + noBackend, defaults: []string{"0"}},
		"compaction-batch-limit":               {reason: compaction, defaults: []string{"0", "1000"}},
		"compaction-sleep-interval":            {reason: compaction, defaults: []string{"0", "0s", "10ms"}},
		"corrupt-check-time":                   {reason: hashCheck, defaults: []string{"0", "0s"}},
		"compact-hash-check-time":              {reason: hashCheck, defaults: []string{"1m", "1m0s"}},
		"downgrade-check-time":                 {reason: "the cluster version is updated as soon as the members' versions change", defaults: []string{"5s"}},
		"initial-election-tick-advance":        {reason: "a starting member always waits a full election timeout for a leader", boolean: true, defaults: []string{"true"}},
		"pre-vote":                             {reason: "pre-vote is always enabled", boolean: true, defaults: []string{"true"}},
		"raft-read-timeout":                    {reason: peerTimeout, defaults: []string{"5s"}},
		"raft-write-timeout":                   {reason: peerTimeout, defaults: []string{"5s"}},
		"warning-apply-duration":               {reason: "use --warning-unary-request-duration, which logs slow requests whatever the cause", defaults: []string{"100ms"}},
		"v2-deprecation":                       {reason: "etcd 3.7 also ignores it", defaults: []string{"write-only"}},
		"logger":                               {reason: "there is only one logger", defaults: []string{"zap"}},

		"discovery-keepalive-time":    {reason: keepalive, defaults: []string{"2s"}},
		"discovery-keepalive-timeout": {reason: keepalive, defaults: []string{"6s"}},

		"discovery":              {reason: v2, allowed: []string{}},
		"discovery-proxy":        {reason: v2, silent: true},
		"discovery-fallback":     {reason: proxy, defaults: []string{"exit", "proxy"}},
		"proxy":                  {reason: proxy + ": remove the flag or set it to off", allowed: []string{"off"}},
		"proxy-failure-wait":     {reason: proxy, silent: true},
		"proxy-refresh-interval": {reason: proxy, silent: true},
		"proxy-dial-timeout":     {reason: proxy, silent: true},
		"proxy-write-timeout":    {reason: proxy, silent: true},
		"proxy-read-timeout":     {reason: proxy, silent: true},
	}
}

// gates is the value of --feature-gates. The gates cannot be changed: each feature is permanently
// on or off.
type gates map[string]bool

// featureGates returns the fixed state of each feature gate of etcd 3.7.
func featureGates() gates {
	return gates{
		"AllAlpha": false, "AllBeta": false,
		"CompactHashCheck":             true,
		"FastLeaseKeepAlive":           true,
		"InitialCorruptCheck":          true,
		"LeaseCheckpoint":              true,
		"LeaseCheckpointPersist":       true,
		"PriorityRequest":              false,
		"SetMemberLocalAddr":           false,
		"StopGRPCServiceOnDefrag":      false,
		"TxnModeWriteWithSharedBuffer": true,
	}
}

func (g gates) String() string {
	var s []string
	for _, name := range slices.Sorted(maps.Keys(g)) {
		s = append(s, fmt.Sprintf("%s=%t", name, g[name]))
	}
	return strings.Join(s, ",")
}

func (g gates) Type() string { return "Gate=true|false,…" }

func (g gates) Set(s string) error {
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		name, value, _ := strings.Cut(part, "=")
		if _, known := featureGates()[name]; !known {
			return fmt.Errorf("unrecognized feature gate: %s; etcd 3.7 has %s", name, strings.Join(slices.Sorted(maps.Keys(featureGates())), ", "))
		}
		open, err := parse.Bool(value)
		if err != nil {
			return fmt.Errorf("%q is not of the form Gate=true or Gate=false", part)
		}
		g[name] = open
	}
	return nil
}

func (g gates) warning() string {
	var other []string
	for _, name := range slices.Sorted(maps.Keys(g)) {
		if here := featureGates()[name]; g[name] != here {
			other = append(other, fmt.Sprintf("%s is always %t", name, here))
		}
	}
	return strings.Join(other, ", ")
}

// addIgnoredFlags defines the ignored settings as hidden flags.
func addIgnoredFlags(fs *pflag.FlagSet) {
	for name, m := range ignoredFlags() {
		fl := fs.VarPF(&m, name, "", "accepted for compatibility with etcd: "+m.reason)
		fl.Hidden = true
		if m.boolean { // the value is optional
			fl.NoOptDefVal = "true"
		}
	}
	fs.Var(gates{}, "feature-gates", "accepted for compatibility with etcd: feature gates cannot be changed")
	fs.Lookup("feature-gates").Hidden = true
}

// ignoredFlagWarnings returns a warning for each ignored flag whose value asks for something other
// than Muster's behaviour.
func (f *Flags) ignoredFlagWarnings() (warnings []string) {
	f.set.Visit(func(fl *pflag.Flag) {
		if m, ok := fl.Value.(interface{ warning() string }); ok && m.warning() != "" {
			warnings = append(warnings, "--"+fl.Name+": "+m.warning())
		}
	})
	return warnings
}

// ignoredFlagAttrs returns the ignored flags that were set, as attributes for the startup log line.
func (f *Flags) ignoredFlagAttrs() (attrs []any) {
	f.set.Visit(func(fl *pflag.Flag) {
		if m, ok := fl.Value.(*ignoredFlag); ok && m.value != "" {
			attrs = append(attrs, fl.Name, logValue(m.value))
		}
	})
	return attrs
}

// logValue returns s as an integer if it parses as one, to match etcd's log.
func logValue(s string) any {
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		return n
	}
	return s
}
