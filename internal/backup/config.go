package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/agefile"
	"github.com/musterhq/muster/internal/blob"
	"github.com/musterhq/muster/sdk"
)

// The defaults of the fields of [Config].
const (
	DefaultInterval = 10 * time.Second
	DefaultRetain   = 7 * day
)

// Config configures [Run]. The messages of Validate name the flags of `muster backup run`.
type Config struct {
	Cluster sdk.Config
	Store   blob.Store

	// Recipients are age public keys. Either they or Unencrypted must be set.
	Recipients  []string
	Unencrypted bool
	// Identities are files of private keys, with which the runner verifies the archive.
	Identities []string

	Interval     time.Duration // how long a segment stays open
	Retain       time.Duration // 0 keeps everything
	LateAfter    time.Duration // see backupstatus.Record
	VerifyWithin time.Duration // see backupstatus.Record

	Host    string // for the status record
	TempDir string // for a base in transit; the default is the system's
	Logger  *slog.Logger
	Metrics prometheus.Registerer // may be nil

	// Connected, if set, is called with the runner's client before its first use. The runner calls
	// the returned function before it closes the client.
	Connected func(context.Context, *sdk.Client) (stop func())
	// Ready, if set, is called once the first attempt to reach the storage and the cluster has found
	// no misconfiguration.
	Ready func()

	pace pace // for tests; the zero value means defaultPace
}

// pace holds the runner's timeouts.
type pace struct {
	silence  time.Duration // how long a member may be silent, leaderless or behind
	poll     time.Duration // the period of cheap checks
	patience time.Duration // how long to wait for a member that may still have the anchor
	review   time.Duration // the period of checks of the archive
	lockTTL  time.Duration
	shutdown time.Duration // how long the last uploads may take
}

var defaultPace = pace{
	silence: 3 * time.Second, poll: 500 * time.Millisecond, patience: 15 * time.Second,
	review: 20 * time.Second, lockTTL: 10 * time.Second, shutdown: 10 * time.Second,
}

// Validate checks the settings that need neither the cluster nor the storage.
func (c *Config) Validate() error {
	switch {
	case len(c.Recipients) == 0 && !c.Unencrypted:
		return errors.New("a backup holds every key and password hash, so it needs --recipient with a public key from 'age-keygen', or else --unencrypted")
	case len(c.Recipients) > 0 && c.Unencrypted:
		return errors.New("--recipient and --unencrypted cannot be used together: remove one of them, or its environment variable")
	case c.Interval < 10*time.Millisecond || c.Interval > time.Hour:
		return fmt.Errorf("invalid --interval %v: specify a time from 10ms to 1h", c.Interval)
	case c.Retain < 0:
		return fmt.Errorf("invalid --retain %v: specify a time such as 7d, or 0 to keep everything", c.Retain)
	case c.VerifyWithin < 0:
		return fmt.Errorf("invalid --verify-within %v: specify a time such as 7d, or 0 for no limit", c.VerifyWithin)
	case c.LateAfter <= 0:
		return fmt.Errorf("invalid --late-after %v: specify a time such as 1m", c.LateAfter)
	}
	for _, key := range c.Recipients {
		if strings.Contains(strings.ToUpper(key), "AGE-SECRET-KEY-") {
			return errors.New("--recipient is a private key, which must stay secret: give the public key that 'age-keygen -y KEYFILE' prints")
		}
	}
	recipients, err := agefile.ParseRecipients(c.Recipients)
	if err != nil {
		return fmt.Errorf("--recipient: %w", err)
	}
	if len(c.Identities) == 0 || c.Unencrypted {
		return nil
	}
	var sample bytes.Buffer
	if err = agefile.Encrypt(&sample, recipients, func(io.Writer) error { return nil }); err != nil {
		return fmt.Errorf("--recipient: %w", err)
	}
	if _, err = agefile.Decrypt(&sample, c.keys()); errors.Is(err, agefile.ErrWrongKey) {
		return errors.New("--identity matches no --recipient, so the backups could not be verified: 'age-keygen -y KEYFILE' prints its recipient")
	} else if err != nil {
		return fmt.Errorf("--identity: %w", err)
	}
	return nil
}

func (c *Config) keys() agefile.Keys { return agefile.Keys{IdentityFiles: c.Identities} }

func (c *Config) canVerify() bool { return c.Unencrypted || len(c.Identities) > 0 }

// recipientsDigest identifies the set of recipients. It is empty if there are none.
func (c *Config) recipientsDigest() string {
	if c.Unencrypted {
		return ""
	}
	keys := strings.Fields(strings.Join(c.Recipients, " "))
	slices.Sort(keys)
	sum := sha256.Sum256([]byte(strings.Join(slices.Compact(keys), " ")))
	return hex.EncodeToString(sum[:8])
}
