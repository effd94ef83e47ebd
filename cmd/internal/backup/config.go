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

	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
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
	// Keys are the private keys, if any, with which the runner verifies the archive.
	Keys agefile.Keys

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
}

const (
	// silenceLimit is how long a member may be silent, leaderless or behind.
	silenceLimit = 3 * time.Second
	// patience is how long a new timeline waits for a member that may still have the anchor.
	patience = 15 * time.Second
	// pollInterval is the period of the checks of the lock, the record and the schedule.
	pollInterval = 500 * time.Millisecond
	// reviewInterval is the period of the checks of the archive.
	reviewInterval = 20 * time.Second
	// lockTTL need not be short, because a standby starts to work before the lock expires.
	lockTTL = 6 * time.Second
	// shutdownLimit is how long the last uploads may take.
	shutdownLimit = 10 * time.Second
)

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
	if len(c.Keys.IdentityFiles) == 0 || c.Unencrypted {
		return nil
	}
	var sample bytes.Buffer
	if err = agefile.Encrypt(&sample, recipients, func(io.Writer) error { return nil }); err != nil {
		return fmt.Errorf("--recipient: %w", err)
	}
	if _, err = agefile.Decrypt(&sample, c.Keys); errors.Is(err, agefile.ErrWrongKey) {
		return errors.New("--identity matches no --recipient, so the backups could not be verified: 'age-keygen -y KEYFILE' prints its recipient")
	} else if err != nil {
		return fmt.Errorf("--identity: %w", err)
	}
	return nil
}

func (c *Config) canVerify() bool { return c.Unencrypted || len(c.Keys.IdentityFiles) > 0 }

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
