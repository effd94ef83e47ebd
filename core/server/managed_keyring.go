package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

// provideCertificates creates or obtains the keyring if this is the member's first start, and
// brings the managed certificates up to date. It needs no other member after the first start. The
// listeners must be bound, and not yet served.
func (s *Server) provideCertificates(ctx context.Context) error {
	c := &s.cfg
	if !c.managed.client && !c.managed.peer && c.managed.saved == nil {
		return nil
	}
	// Leave a directory that the node will reject untouched.
	if _, err := os.Stat(filepath.Join(c.DataDir, "member")); err == nil {
		return fmt.Errorf("%s: %w", c.DataDir, node.ErrEtcdDir)
	}
	if err := datadir.CheckFinished(vfs.OS(), c.DataDir); err != nil && (!c.ForceNewCluster || !datadir.Recovering(vfs.OS(), c.DataDir)) {
		return err
	}
	dir := c.keyringDir()
	creates := c.managed.founding && !keyring.Exists(dir)
	if creates {
		if err := s.checkNoSurvivors(ctx); err != nil {
			return err
		}
	}
	files, _ := keyring.MemberFiles(dir)
	lockFile := filepath.Join(c.DataDir, datadir.Lock)
	added := slices.DeleteFunc([]string{files.Key, dir, lockFile, c.DataDir}, func(path string) bool {
		_, err := os.Lstat(path)
		return !errors.Is(err, fs.ErrNotExist)
	})
	lock, err := lockDataDir(c.DataDir)
	if err != nil {
		return err
	}
	var k *keyring.Keyring
	switch {
	case c.managed.stale:
		k, err = c.enrollAgain(ctx)
	case c.managed.token != nil:
		k, err = c.enroll(ctx)
	case creates:
		// The keyring comes last, because a directory without one counts as new.
		if err = c.saveSettings(); err == nil {
			k, err = keyring.Create(dir)
		}
	default:
		k, err = keyring.Open(dir)
	}
	if err == nil {
		err = c.issueCertificates(k)
	}
	err = errors.Join(err, lock.Close())
	if refusal := new(enroll.Refusal); errors.As(err, &refusal) && refusal.Final() {
		for _, path := range added {
			_ = os.Remove(path) // a directory stays if something else has been put into it
		}
	}
	return err
}

// lockDataDir creates and locks a data directory, so that a second process with the same directory
// cannot change the files of a running member.
func lockDataDir(dir string) (io.Closer, error) {
	if err := vfs.EnsureDir(vfs.OS(), dir); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	return datadir.Acquire(vfs.OS(), dir)
}

// enroll trades the token for the keyring. If it is interrupted, the next start repeats the request
// with the same key, which succeeds even if the token is spent.
func (c *Config) enroll(ctx context.Context) (*keyring.Keyring, error) {
	key, err := keyring.MemberKey(c.keyringDir())
	if err != nil {
		return nil, err
	}
	result, err := exchange.Enroll(ctx, *c.managed.token, key, c.Name, c.Logger)
	if err != nil {
		return nil, fmt.Errorf("cannot enroll: %w", err)
	}
	// A member that returns after losing its disk is still listed itself.
	peers := slices.DeleteFunc(result.Member.PeerURLs, func(u string) bool { return slices.Contains(c.InitialAdvertisePeerURLs, u) })
	if len(c.Join) == 0 {
		c.Join = peers
	}
	if len(c.Join) == 0 {
		return nil, fmt.Errorf("the cluster's only peer URL, %s, is also this member's: set --initial-advertise-peer-urls", strings.Join(c.InitialAdvertisePeerURLs, ","))
	}
	c.managed.saved.Peers = c.Join
	// The settings are saved before the keys, so no start has the keys without the requirement.
	if result.Member.ClientCertAuth && c.managed.client {
		c.inheritClientCertAuth()
		if !c.managed.certAuthGiven {
			c.Logger.Info("clients need a certificate, as before the cluster was restored; " +
				"--client-cert-auth=false lifts that")
		}
	}
	if err := c.saveSettings(); err != nil {
		return nil, err
	}
	k, err := keyring.Install(c.keyringDir(), enroll.Keyring{Trust: result.Member.Trust, Keys: result.Member.Keys})
	if err == nil {
		c.Logger.Info("enrolled; later starts need no token", "name", c.Name, "token", c.managed.token.ID, "through", result.Address)
	}
	return k, err
}

// enrollAgain moves an outdated keyring aside and enrolls with a new key. If the enrollment fails,
// it moves the keyring back, unless the next start needs the new key to repeat the request.
func (c *Config) enrollAgain(ctx context.Context) (*keyring.Keyring, error) {
	dir := c.keyringDir()
	aside := filepath.Join(c.DataDir, datadir.OldKeyring+time.Now().UTC().Format("20060102T150405.000Z"))
	if err := os.Rename(dir, aside); err != nil {
		return nil, fmt.Errorf("cannot move the outdated CA keys aside: %w", err)
	}
	c.Logger.Warn("moved the CA keys aside, because they do not include the enrollment token's CA; erase them once this member has enrolled", "from", dir, "to", aside)
	k, err := c.enroll(ctx)
	if refusal := new(enroll.Refusal); errors.As(err, &refusal) && refusal.Final() {
		return nil, errors.Join(err, os.RemoveAll(dir), os.Rename(aside, dir))
	}
	return k, err
}

// issueCertificates updates the certificates. A member that has data starts even if that fails,
// because its disk may be full and its old certificates may still be valid. A member without data
// also saves its settings; for the others, see saveAcceptedSettings.
func (c *Config) issueCertificates(k *keyring.Keyring) error {
	if c.managed.client || c.managed.peer {
		if _, err := keyring.MemberKey(c.keyringDir()); err != nil {
			return err // the old certificates are useless without the key
		}
	}
	if !c.hasData() {
		return errors.Join(c.saveSettings(), k.IssueMember(c.Name, c.certificateHosts()))
	}
	if err := k.IssueMember(c.Name, c.certificateHosts()); err != nil {
		c.Logger.Warn("cannot update the member's certificates; continuing with the old ones", "error", err)
	}
	return nil
}

// saveAcceptedSettings saves the settings once the node has opened. Flags that the node refuses
// must not become the defaults of the next start.
func (c *Config) saveAcceptedSettings() {
	if err := c.saveSettings(); err != nil {
		c.Logger.Warn("cannot update the member's saved settings; the next start uses the old ones", "error", err)
	}
}
