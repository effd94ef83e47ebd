package server

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/profile"
)

const (
	settingsFile    = "member.json" // in the keyring's directory
	settingsVersion = 1
)

// savedSettings are the settings of a managed member's last start. They are the defaults for its
// next start, which therefore needs neither flags nor a token.
type savedSettings struct {
	Version int    `json:"version"`
	Name    string `json:"name"`
	// Provisional is set for a restored or adopted member; see managed_provisional.go.
	Provisional bool `json:"provisional,omitempty"`
	// Init is the value of --init that the URLs derive from. Host is the host in that value, or the
	// address from which the member enrolled.
	Init string `json:"init,omitempty"`
	Host string `json:"host"`
	memberURLs
	// ClientResolved and PeerResolved are set if that side's listen URL has the address of the host
	// name in Init, or of the name that it advertises. Each start then resolves the name again.
	ClientResolved bool `json:"client_resolved,omitempty"`
	PeerResolved   bool `json:"peer_resolved,omitempty"`
	ClientCertAuth bool `json:"client_cert_auth,omitempty"`
	// InheritedCertAuth is set if the requirement came with the CA keys. It then also applies to a
	// start that ignores the other provisional settings, and to the members that enroll here.
	InheritedCertAuth bool `json:"inherited_cert_auth,omitempty"`
	// Peers lists the peer URLs of the other members.
	Peers []string `json:"peers,omitempty"`
	// Founding is set from the first start with --init until just before the first client is
	// served.
	Founding bool `json:"founding,omitempty"`
	// AdminProfile is the directory of the admin profile that this member wrote.
	AdminProfile string `json:"admin_profile,omitempty"`
}

var errDamagedSettings = errors.New("is damaged")

// loadSettings returns the settings in dir, or nil if there are none.
func loadSettings(dir string) (*savedSettings, error) {
	path := filepath.Join(dir, settingsFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the member's saved settings: %w", err)
	}
	s := new(savedSettings)
	err = json.Unmarshal(b, s)
	switch {
	case s.Version > settingsVersion:
		return nil, fmt.Errorf("%s has format version %d, from a newer release: upgrade Muster", path, s.Version)
	case err != nil || s.Version < 1 || !s.Provisional && (s.Name == "" || len(s.Client.Listen) == 0 || len(s.Peer.Listen) == 0):
		return nil, fmt.Errorf("%s %w", path, errDamagedSettings)
	}
	return s, nil
}

// save writes the settings to dir, unless they are unchanged.
func (s *savedSettings) save(dir string) error {
	s.Version = settingsVersion
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	path := filepath.Join(dir, settingsFile)
	b = append(b, '\n')
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, b) {
		return nil
	}
	if err = vfs.EnsureDir(vfs.OS(), dir); err == nil {
		err = atomicfile.WriteFile(path, atomicfile.Options{}, b)
	}
	if err != nil {
		return fmt.Errorf("cannot save the member's settings: %w", err)
	}
	return nil
}

// saveSettings saves the settings of this start. The listeners must be bound.
func (c *Config) saveSettings() error {
	s := c.managed.saved
	if s == nil {
		if !c.managed.client || !c.managed.peer {
			return nil
		}
		s = &savedSettings{Provisional: true}
	}
	s.Name, s.memberURLs, s.ClientCertAuth, s.Founding = c.Name, c.urls(), c.TLS.ClientAuth, c.managed.founding
	s.InheritedCertAuth = c.hasInheritedCertAuth()
	return s.save(c.keyringDir())
}

// peersInterval is how often a managed member compares its saved peers with the membership.
const peersInterval = time.Second

// keepPeers saves the other members' peer URLs whenever they change, so that this member can rejoin
// if it loses its log. It then also renews the admin profile, which lists the members.
func (s *Server) keepPeers() {
	saved := s.cfg.managed.saved
	var endpoints []string
	for retry.Sleep(s.ctx, peersInterval) {
		members := s.node.View().Members
		var peers []string
		for _, m := range members {
			if m.ID != s.node.ID() {
				peers = append(peers, m.PeerURLs...)
			}
		}
		if len(members) > 0 && !slices.Equal(peers, saved.Peers) {
			saved.Peers = peers
			if err := s.cfg.saveSettings(); err != nil {
				s.log.Warn("cannot record the other members; if this member loses its log, start it with --join", "error", err)
			}
		}
		if clients := profile.ClientURLs(s.listMembers()); !slices.Equal(clients, endpoints) {
			if err := s.refreshAdminProfile(saved.AdminProfile, clients); err != nil {
				s.log.Debug("cannot update the endpoints in the admin profile; retrying", "directory", saved.AdminProfile, "error", err)
				continue
			}
			endpoints = clients
		}
	}
}
