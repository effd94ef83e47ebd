package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func initConfig(t *testing.T) (Config, *lines) {
	cfg, log := testConfig(t)
	cfg.Name, cfg.Init, cfg.AdminProfile = "m1", cluster.FreeAddr(t), filepath.Join(t.TempDir(), "admin")
	cfg.ListenClientURLs, cfg.ListenPeerURLs = Default().ListenClientURLs, []string{"https://" + cluster.FreeAddr(t)}
	cfg.HeartbeatInterval, cfg.ElectionTimeout = 10*time.Millisecond, 100*time.Millisecond
	return cfg, log
}

func openReady(t *testing.T, cfg Config) *Server {
	t.Helper()
	s := open(t, cfg)
	select {
	case <-s.Ready():
	case <-s.Failed():
		t.Fatal(s.Err())
	case <-time.After(30 * time.Second):
		t.Fatal("the member is not ready")
	}
	return s
}

func requireFounded(t *testing.T, s *Server, adminProfile string) {
	t.Helper()
	v := s.node.View()
	if !v.Auth.Enabled || v.Auth.Trust() == nil || v.Settings.AutoCompaction == 0 || s.classifyProfile(adminProfile) != profileWorks {
		t.Fatalf("authentication %v, trust %v, auto compaction %d, profile %d", v.Auth.Enabled, v.Auth.Trust() != nil, v.Settings.AutoCompaction, s.classifyProfile(adminProfile))
	}
}

func TestInitResumesAfterEachStep(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := initConfig(t)
	resumed := cfg
	resumed.Init = ""

	// The CAs exist, but the log does not.
	failing := cfg
	failing.OpenNode = func(context.Context, node.Config) (Node, error) { return nil, io.ErrUnexpectedEOF }
	if _, err := Open(t.Context(), failing); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Fatal(err)
	}
	created, err := keyring.Open(keyring.Dir(cfg.DataDir))
	if err != nil {
		t.Fatal(err)
	}

	// Authentication is enabled, but the profile cannot be written.
	failing = cfg
	failing.AdminProfile = filepath.Join(passwordFile(t, "a file"), "admin")
	s := open(t, failing)
	select {
	case <-s.Failed():
	case <-s.mux.serving:
		t.Fatal("clients are served without an admin profile")
	}
	if !strings.Contains(s.Err().Error(), "--admin-profile") {
		t.Error(s.Err())
	}
	closeServer(t, s)

	s = openReady(t, resumed)
	requireFounded(t, s, cfg.AdminProfile)
	if founded, _ := s.Founded(); !founded || !bytes.Equal(s.node.View().Auth.Trust().Current.Client, created.Trust().Current.Client) {
		t.Errorf("founded: %v, or the CA has changed", founded)
	}
	admin := s.node.View().Auth.Identity("client:admin").Key
	closeServer(t, s)

	// Everything is done, but that was not recorded.
	saved, err := loadSettings(keyring.Dir(cfg.DataDir))
	if err != nil {
		t.Fatal(err)
	}
	saved.Founding = true
	if err := saved.save(keyring.Dir(cfg.DataDir)); err != nil {
		t.Fatal(err)
	}
	s = openReady(t, cfg)
	requireFounded(t, s, cfg.AdminProfile)
	if s.node.View().Auth.Identity("client:admin").Key != admin {
		t.Error("the administrator's key was replaced")
	}
}

func TestInitKeepsOtherClustersProfiles(t *testing.T) {
	slot.Parallel(t)
	first, _ := initConfig(t)
	s := openReady(t, first)

	second, log := initConfig(t)
	second.AdminProfile = first.AdminProfile
	other := openReady(t, second)
	requireFounded(t, s, first.AdminProfile)
	requireFounded(t, other, first.AdminProfile+"-2")
	if _, name := other.Founded(); name != first.AdminProfile+"-2" || !log.has("using a different name") {
		t.Errorf("the second cluster reports the profile %s", name)
	}
	closeServer(t, s)

	// The first cluster is created again at the same address, for which its profile must go.
	first.DataDir = t.TempDir()
	if _, err := Open(t.Context(), first); !errors.Is(err, config.ErrInvalid) {
		t.Fatalf("got %v, want a refusal", err)
	}
	if err := os.RemoveAll(first.AdminProfile); err != nil {
		t.Fatal(err)
	}
	requireFounded(t, openReady(t, first), first.AdminProfile)
	requireFounded(t, other, first.AdminProfile+"-2")
}
