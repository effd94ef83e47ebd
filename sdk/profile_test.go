package sdk

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

// withDefaultProfile gives the test a clean environment with a default profile.
func withDefaultProfile(t *testing.T, m *enrolltest.Member) *profile.Profile {
	for _, kv := range os.Environ() {
		if name, _, _ := strings.Cut(kv, "="); strings.HasPrefix(name, "MUSTER") || strings.HasPrefix(name, "ETCDCTL_") {
			t.Setenv(name, "")
		}
	}
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME", "AppData", "MUSTERTEST_SYSTEM_PROFILE"} {
		t.Setenv(name, t.TempDir())
	}
	dir, _ := profile.Dir("")
	p, err := profile.Enroll(t.Context(), dir, m.Token(), "app", nil)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestConfigFromEnvPrefersVariablesAndFieldsToTheProfile(t *testing.T) {
	m := enrolltest.Start(t, enrolltest.NewCA(nil))
	ca, _, _ := withDefaultProfile(t, m).Files()
	token, agent, other := m.Token(), filepath.Join(t.TempDir(), "identity"), enrolltest.Broken(t)
	token.Kind = enroll.Agent
	if _, err := profile.Enroll(t.Context(), agent, token, "web-1", nil); err != nil {
		t.Fatal(err)
	}
	ours := "https://" + m.Address
	for _, c := range []struct {
		variable, value string
		change          func(*Config)
		want            string
	}{
		{want: ours + " identity"},
		{variable: "ETCDCTL_ENDPOINTS", value: m.Address, want: m.Address + " identity"},
		{variable: "MUSTER_ENDPOINTS", value: other, want: other + " plain"},
		{variable: "MUSTERCTL_USER", value: "ann:pw", want: ours + " anonymous"},
		{variable: "MUSTERCTL_AUTH_JWT_TOKEN", value: "t", want: ours + " anonymous"},
		{variable: "MUSTER_CACERT", value: ca, want: "127.0.0.1:2379 own TLS"},
		{variable: "MUSTERCTL_INSECURE_TRANSPORT", value: "true", want: "127.0.0.1:2379 plain"},
		{variable: "MUSTERCTL_PROFILE", value: "none", want: "127.0.0.1:2379 plain"},
		{variable: "MUSTERCTL_PROFILE", value: "missing", want: "MUSTERCTL_PROFILE: there is no profile"},
		{variable: "MUSTERCTL_PROFILE", value: agent, want: "only 'muster agent' may use"},
		{change: func(cfg *Config) { cfg.Endpoints = []string{other} }, want: other + " plain"},
		{change: func(cfg *Config) { cfg.Username = "ann" }, want: ours + " anonymous"},
		{change: func(cfg *Config) { cfg.TLS = &tls.Config{} }, want: ours + " own TLS"},
		{change: func(cfg *Config) { cfg.TLSFrom = TLSFiles(ca, "", "") }, want: ours + " own TLS"},
	} {
		t.Run(c.variable, func(t *testing.T) {
			if c.variable != "" {
				t.Setenv(c.variable, c.value)
			}
			cfg, err := ConfigFromEnv()
			if c.change != nil {
				c.change(&cfg)
			}
			if err == nil {
				err = errors.Join(cfg.settleProfile(), cfg.Validate())
			}
			got := strings.Join(cfg.Endpoints, ",")
			switch {
			case err != nil:
				got = err.Error()
			case !cfg.usesTLS():
				got += " plain"
			case cfg.profile == nil:
				got += " own TLS"
			default:
				config, _ := cfg.TLSFrom()
				got += map[bool]string{true: " anonymous", false: " identity"}[config.GetClientCertificate == nil]
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// TestMain checks that Close ends the renewal.
func TestAClientRenewsItsProfileAndFollowsItsEndpoints(t *testing.T) {
	m := enrolltest.Start(t, enrolltest.NewCA(nil))
	m.Change(func(s *enrolltest.State) { s.Lifetime = 2 * time.Second })
	want := append(withDefaultProfile(t, m).Endpoints(), "https://"+enrolltest.Broken(t))
	m.Change(func(s *enrolltest.State) { s.Lifetime, s.Endpoints = time.Hour, want })
	cfg, err := ConfigFromEnv()
	if err != nil {
		t.Fatal(err)
	}
	c, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for deadline := time.Now().Add(30 * time.Second); !slices.Equal(c.Endpoints(), want); retry.Sleep(t.Context(), 5*time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the endpoints are %v, want %v", c.Endpoints(), want)
		}
	}
}
