package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// prepared reads settings as the command does, up to the point where it opens the member.
func prepared(t *testing.T, dir string, environ []string, args ...string) (Config, error) {
	t.Helper()
	cfg, _, warnings, err := parseArgs(t, append([]string{"--data-dir=" + dir, "--admin-profile=" + dir + "-admin"}, args...), environ)
	if len(warnings) > 0 {
		t.Errorf("warnings: %v", warnings)
	}
	if err == nil {
		err = cfg.Prepare()
	}
	if err == nil {
		err = cfg.Validate()
	}
	return cfg, err
}

func describeURLs(c Config) string {
	c.applyDefaults()
	return strings.ReplaceAll(fmt.Sprint(c.ListenClientURLs, c.AdvertiseClientURLs, c.ListenPeerURLs, c.InitialAdvertisePeerURLs), "https://", "")
}

func memberToken(kind enroll.Kind, name string) string {
	return enroll.NewToken(enroll.Sum(nil), kind, name, []string{"127.0.0.1:1"}).Encode()
}

func TestInitDerivesTheURLs(t *testing.T) {
	for _, c := range []struct{ args, want string }{
		{"--init=127.0.0.1", "[127.0.0.1:2379] [127.0.0.1:2379] [127.0.0.1:2380] [127.0.0.1:2380]"},
		{"--init=https://127.0.0.1:4000/", "[127.0.0.1:4000] [127.0.0.1:4000] [127.0.0.1:4001] [127.0.0.1:4001]"},
		{"--init=localhost:4000", "[127.0.0.1:4000] [localhost:4000] [127.0.0.1:4001] [localhost:4001]"},
		{"--init=127.0.0.1 --listen-client-urls=https://0.0.0.0:4000", "[0.0.0.0:4000] [127.0.0.1:4000] [127.0.0.1:4001] [127.0.0.1:4001]"},
		{"--init=127.0.0.1 --initial-advertise-peer-urls=https://m1.example:5000", "[127.0.0.1:2379] [127.0.0.1:2379] [127.0.0.1:5000] [m1.example:5000]"},
		{"--init=[2001:db8::1]:443 --listen-client-urls=https://[::]:4000 --listen-peer-urls=https://[::]:5000", "[[::]:4000] [[2001:db8::1]:443] [[::]:5000] [[2001:db8::1]:5000]"},
	} {
		args, want := c.args, c.want
		cfg, err := prepared(t, t.TempDir(), nil, strings.Fields(args)...)
		if got := describeURLs(cfg); err != nil || got != want {
			t.Errorf("%s: %s, %v; want %s", args, got, err, want)
		}
	}
}

func TestEnrollingMemberDerivesTheURLs(t *testing.T) {
	for args, want := range map[string]string{
		"": "[127.0.0.1:2379] [127.0.0.1:2379] [127.0.0.1:2380] [127.0.0.1:2380]",
		"--listen-client-urls=https://127.0.0.1:4000,https://0.0.0.0:4000":                                           "[127.0.0.1:4000 0.0.0.0:4000] [127.0.0.1:4000] [127.0.0.1:4001] [127.0.0.1:4001]",
		"--listen-client-urls=https://127.0.0.1:4000,https://192.0.2.1:4000 --listen-peer-urls=https://0.0.0.0:5000": "[127.0.0.1:4000 192.0.2.1:4000] [192.0.2.1:4000] [0.0.0.0:5000] [192.0.2.1:5000]",
	} {
		cfg, err := prepared(t, t.TempDir(), []string{"MUSTER_ENROLL_TOKEN=" + memberToken(enroll.Member, "m7")}, strings.Fields(args)...)
		if got := describeURLs(cfg); err != nil || got != want || cfg.Name != "m7" || cfg.FoundsNow() {
			t.Errorf("%s: %s named %s, %v; want %s", args, got, cfg.Name, err, want)
		}
	}
}

func TestTokenComesFromEverySourceButTheCommandLine(t *testing.T) {
	token := memberToken(enroll.Member, "m7")
	for name, c := range map[string]struct{ args, environ []string }{
		"file":          {args: []string{"--enroll-file=" + passwordFile(t, token+"\n")}},
		"ETCD_":         {environ: []string{"ETCD_ENROLL_TOKEN=" + token}},
		"configuration": {args: []string{"--config-file=" + passwordFile(t, "enroll-token: "+token)}},
	} {
		cfg, err := prepared(t, t.TempDir(), c.environ, c.args...)
		if err != nil || cfg.managed.token == nil || strings.Contains(fmt.Sprint(cfg.startAttrs("")...), token) {
			t.Errorf("%s: token %v, %v", name, cfg.managed.token, err)
		}
	}
	for _, flag := range []string{"--enroll-token=", "--enroll-file="} {
		if _, err := prepared(t, t.TempDir(), nil, flag+token); err == nil || strings.Contains(err.Error(), token) {
			t.Errorf("%s: %v", flag, err)
		}
	}
}

func TestBadFirstStartChangesNothing(t *testing.T) {
	token := "--enroll-file=" + passwordFile(t, memberToken(enroll.Member, ""))
	for _, c := range []struct{ args, want string }{
		{"--init=0.0.0.0", "not an address that other machines can connect to"},
		{"--init=:2379", "not an address that other machines can connect to"},
		{"--init=[::]", "not an address that other machines can connect to"},
		{"--init=192.0.2.1", "192.0.2.1 is not an address of this machine"},
		{"--init=127.0.0.1:65535", "not a port"},
		{"--init=127.0.0.1,127.0.0.2", "is not an address"},
		{"--init=http://127.0.0.1:2379", "is not an address"},
		{"--init=127.0.0.1 " + token, "remove --init"},
		{"--init=127.0.0.1 --name=a/b", "--name"},
		{"--init=127.0.0.1 --auto-tls --join=https://127.0.0.1:1", "--auto-tls, --join: cannot be combined with --init"},
		{"--init=127.0.0.1 --listen-client-urls=http://127.0.0.1:2379", "does not use TLS"},
		{"--init=127.0.0.1 --listen-peer-urls=http://127.0.0.1:2380", "does not use TLS"},
		{token + " --cert-file=x", "--cert-file: cannot be combined with an enrollment token"},
		{"--enroll-file=" + passwordFile(t, "\n"), "holds no enrollment token"},
		{"--enroll-file=" + passwordFile(t, memberToken(enroll.Agent, "")), "not for a member"},
		{"--enroll-file=" + passwordFile(t, memberToken(enroll.Member, "")[:100]), "truncated"},
		{"--enroll-file=" + filepath.Join(t.TempDir(), "missing"), "cannot read the enrollment token"},
		{"--new-admin-profile", "holds no CA keys"},
	} {
		args, want := c.args, c.want
		dir := filepath.Join(t.TempDir(), "data")
		if _, err := prepared(t, dir, nil, strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", args, err, want)
		}
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s: the data directory was created", args)
		}
	}
	plain := t.TempDir()
	makeDirs(t, plain, "checkpoints/1.db")
	for _, arg := range []string{"--init=127.0.0.1", token} {
		if _, err := prepared(t, plain, nil, arg); err == nil || !strings.Contains(err.Error(), "muster pki import") {
			t.Errorf("%s with a plain member's directory: %v", arg, err)
		}
	}
}

// savedMember returns a data directory as a completed first start with args leaves it.
func savedMember(t *testing.T, args ...string) string {
	t.Helper()
	dir := t.TempDir()
	cfg, err := prepared(t, dir, nil, args...)
	if err != nil {
		t.Fatal(err)
	}
	cfg.applyDefaults()
	cfg.managed.founding = false
	_, err = keyring.Create(cfg.keyringDir())
	if err := errors.Join(err, cfg.saveSettings()); err != nil {
		t.Fatal(err)
	}
	makeDirs(t, dir, "checkpoints/1.db")
	return dir
}

func TestOnlyAnAddressThatTheClusterLacksGivesAWarning(t *testing.T) {
	dir := savedMember(t, "--init=127.0.0.1")
	k, err := keyring.Open(keyring.Dir(dir))
	if err != nil {
		t.Fatal(err)
	}
	content := k.Export()
	content.Trust.Addresses = []string{"balancer.test:2379", "inside.test:2379"}
	if _, err := keyring.Install(keyring.Dir(dir), content); err != nil {
		t.Fatal(err)
	}

	for address, want := range map[string]int{"inside.test": 0, "other.test": 1} {
		cfg, err := prepared(t, dir, nil, "--cluster-address="+address)
		if err != nil || len(cfg.managed.warnings) != want {
			t.Errorf("%s: got %v and the warnings %q, want %d", address, err, cfg.managed.warnings, want)
		}
	}
}

func TestSavedSettingsYieldToExplicitOnes(t *testing.T) {
	dir := savedMember(t, "--init=127.0.0.1", "--name=m1", "--listen-client-urls=https://0.0.0.0:4000", "--client-cert-auth")
	const saved = "[0.0.0.0:4000] [127.0.0.1:4000] [127.0.0.1:4001] [127.0.0.1:4001]"
	for args, want := range map[string]string{
		"":                         "m1 true " + saved,
		"--init=127.0.0.1":         "m1 true " + saved,
		"--enroll-file=/missing":   "m1 true " + saved,
		"--client-cert-auth=false": "m1 false " + saved,
		"--client-cert-optional":   "m1 false " + saved,
		"--client-cert-optional --client-cert-auth": "m1 true " + saved,
		"--name=default":                            "default true " + saved,
		"--init=127.0.0.1:6000":                     "m1 true [127.0.0.1:6000] [127.0.0.1:6000] [127.0.0.1:6001] [127.0.0.1:6001]",
		"--listen-client-urls=https://0.0.0.0:5000": "m1 true [0.0.0.0:5000] [127.0.0.1:5000] [127.0.0.1:4001] [127.0.0.1:4001]",
	} {
		cfg, err := prepared(t, dir, nil, strings.Fields(args)...)
		if got := fmt.Sprintf("%s %v %s", cfg.Name, cfg.TLS.Demands(), describeURLs(cfg)); err != nil || got != want || cfg.managed.founding {
			t.Errorf("%s: %s, %v; want %s", args, got, err, want)
		}
	}
	cfg, err := prepared(t, dir, []string{"MUSTER_ENROLL_TOKEN=" + memberToken(enroll.Member, "")})
	if err != nil || cfg.managed.token != nil || len(cfg.managed.warnings) != 1 || !strings.Contains(cfg.managed.warnings[0], "missed a rotation") {
		t.Errorf("another cluster's token: %v, warnings %v", err, cfg.managed.warnings)
	}
	if _, err := prepared(t, dir, nil, "--trusted-ca-file=ca.crt"); err == nil || !strings.Contains(err.Error(), "remove --trusted-ca-file") {
		t.Errorf("a CA file beside a managed certificate: %v", err)
	}
	if err := os.RemoveAll(filepath.Join(dir, "checkpoints")); err != nil {
		t.Fatal(err)
	}
	if _, err := prepared(t, dir, nil, "--init=127.0.0.1"); err == nil || !strings.Contains(err.Error(), "CA keys but no data") {
		t.Errorf("--init after the data was lost: %v", err)
	}
	for content, want := range map[string]string{`{"version":2,"name":[]}`: "newer release", `{"version":1`: "damaged", "": "damaged"} {
		if err := os.WriteFile(filepath.Join(keyring.Dir(dir), settingsFile), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := prepared(t, dir, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", content, err, want)
		}
	}
}

func TestInitResolvesItsHostNameAtEachStart(t *testing.T) {
	dir := savedMember(t, "--init=localhost:4000", "--listen-peer-urls=https://127.0.0.2:5000")
	saved, err := loadSettings(keyring.Dir(dir))
	if err != nil {
		t.Fatal(err)
	}
	saved.Client.Listen = []string{"https://192.0.2.1:4000"} // the name's former address
	if err := saved.save(keyring.Dir(dir)); err != nil {
		t.Fatal(err)
	}
	const want = "[127.0.0.1:4000] [localhost:4000] [127.0.0.2:5000] [localhost:5000]"
	for _, args := range []string{"", "--init=localhost:4000"} {
		if cfg, err := prepared(t, dir, nil, strings.Fields(args)...); err != nil || describeURLs(cfg) != want {
			t.Errorf("%s: %s, %v; want %s", args, describeURLs(cfg), err, want)
		}
	}
}

func TestSettingsAreSavedOnlyOnceAccepted(t *testing.T) {
	cfg, err := prepared(t, savedMember(t, "--init=127.0.0.1", "--name=m1"), nil, "--name=m2")
	k, openErr := keyring.Open(cfg.keyringDir())
	if err := errors.Join(err, openErr); err != nil {
		t.Fatal(err)
	}
	if err := cfg.issueCertificates(k); err != nil {
		t.Fatal(err)
	}
	if saved, err := loadSettings(cfg.keyringDir()); err != nil || saved.Name != "m1" {
		t.Errorf("before the node has opened: %+v, %v", saved, err)
	}
	cfg.saveAcceptedSettings()
	if saved, err := loadSettings(cfg.keyringDir()); err != nil || saved.Name != "m2" {
		t.Errorf("after the node has opened: %+v, %v", saved, err)
	}
}

// restoredMember returns a data directory as "snapshot restore" and "pki import" leave it.
func restoredMember(t *testing.T, name string, peerURLs ...string) string {
	t.Helper()
	cfg := Default()
	cfg.Name, cfg.DataDir, cfg.InitialAdvertisePeerURLs = name, t.TempDir(), peerURLs
	makeDirs(t, cfg.DataDir, "checkpoints/1.db")
	if err := cfg.SaveRestored(); err != nil {
		t.Fatal(err)
	}
	if _, err := prepared(t, cfg.DataDir, nil); err == nil || !strings.Contains(err.Error(), "muster pki import") {
		t.Errorf("before the import: %v", err)
	}
	if _, err := keyring.Create(cfg.keyringDir()); err != nil {
		t.Fatal(err)
	}
	return cfg.DataDir
}

func TestRestoredMemberKeepsItsNameAndTLS(t *testing.T) {
	dir := restoredMember(t, "m2", "https://localhost:4001")
	const peer = " [127.0.0.1:4001] [localhost:4001]"
	const flags = "--listen-client-urls=https://127.0.0.1:5000 --listen-peer-urls=https://127.0.0.1:6000"
	const explicit = "[127.0.0.1:5000] [127.0.0.1:5000] [127.0.0.1:6000] [127.0.0.1:6000]"
	for args, want := range map[string]string{
		"":                       "[127.0.0.1:4000] [localhost:4000]" + peer,
		"--name=m2":              "[127.0.0.1:4000] [localhost:4000]" + peer,
		"--enroll-file=/missing": "[127.0.0.1:4000] [localhost:4000]" + peer,
		"--init=localhost":       "[127.0.0.1:2379] [localhost:2379]" + peer,
		"--init=127.0.0.1:7000":  "[127.0.0.1:7000] [127.0.0.1:7000] [127.0.0.1:7001] [127.0.0.1:7001]",
		"--name=m2 --listen-client-urls=https://0.0.0.0:5000": "[0.0.0.0:5000] [localhost:5000]" + peer,
		flags: explicit,
	} {
		cfg, err := prepared(t, dir, nil, strings.Fields(args)...)
		if got := describeURLs(cfg); err != nil || got != want || cfg.Name != "m2" || cfg.managed.founding {
			t.Errorf("%s: %s named %s, %v; want %s", args, got, cfg.Name, err, want)
		}
	}

	// As in an adopted cluster, complete flags ignore the last start. Other starts repeat it.
	complete := strings.Fields("--name=m2 " + flags)
	cfg, err := prepared(t, dir, nil, append(complete, "--client-cert-auth")...)
	cfg.applyDefaults()
	if err := errors.Join(err, cfg.saveSettings()); err != nil {
		t.Fatal(err)
	}
	if cfg, err := prepared(t, dir, nil, complete...); err != nil || cfg.TLS.Demands() || cfg.managed.saved != nil {
		t.Errorf("complete flags: settings %+v, %v", cfg.managed.saved, err)
	}
	if cfg, err := prepared(t, dir, nil); err != nil || !cfg.TLS.Demands() || describeURLs(cfg) != explicit {
		t.Errorf("no flags: %s, %v", describeURLs(cfg), err)
	}
}

func TestMemberWithCAKeysNeverDefaultsToPlaintext(t *testing.T) {
	dir := restoredMember(t, "default")
	for _, step := range []struct{ remove, want string }{
		{"nothing", "no record of its https URLs"}, {"pki/" + settingsFile, "no record of its https URLs"}, {"checkpoints", "CA keys but no data"},
	} {
		if err := os.RemoveAll(filepath.Join(dir, step.remove)); err != nil {
			t.Fatal(err)
		}
		if _, err := prepared(t, dir, nil); err == nil || !strings.Contains(err.Error(), step.want) {
			t.Errorf("without %s: %v, want %q", step.remove, err, step.want)
		}
	}
}

func TestDamagedMemberKeyIsNamed(t *testing.T) {
	cfg, err := prepared(t, savedMember(t, "--init=127.0.0.1"), nil)
	k, openErr := keyring.Open(cfg.keyringDir())
	if err := errors.Join(err, openErr, os.WriteFile(cfg.TLS.Key, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := cfg.issueCertificates(k); err == nil || !strings.Contains(err.Error(), "member.key is damaged") {
		t.Error(err)
	}
}

func TestInitKeepsTheDefaultDataDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	cfg, err := prepared(t, "", nil, "--init=127.0.0.1", "--admin-profile=./admin")
	if own, _ := os.Hostname(); err != nil || cfg.Name != own || cfg.DataDir != "default.muster" {
		t.Errorf("name %q, data directory %q, %v", cfg.Name, cfg.DataDir, err)
	}
}
