package profile

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

// checkTimeout limits how long Enroll asks the cluster about an existing identity.
const checkTimeout = 3 * time.Second

// Enroll returns the profile in dir, and first trades the token for one if there is none. An empty
// name means the token's. It retries until ctx ends. After a failure it leaves nothing behind,
// except for the key if the cluster may have accepted it. The next call then uses the same key, and
// succeeds even if the token is spent. log may be nil.
//
// An existing profile is returned even if the token is zero, spent or of another cluster, or if no
// member answers. It is replaced only if its cluster has revoked or forgotten it, and accepts the
// token for a new key. Compare [Profile.TokenID] with the token's ID to see if it was used. Only an
// ephemeral host that was not revoked uses the same token again.
//
// The exception is a new token for the identity's own name, which changes its rights and keeps its
// key. Enroll fails if no member answers that request. For a refusal, see [Profile.Refusal].
func Enroll(ctx context.Context, dir string, t enroll.Token, name string, log *slog.Logger) (*Profile, error) {
	log = orDiscard(log)
	old, err := Open(dir)
	switch {
	case t.ID == "" || err != nil && !errors.Is(err, fs.ErrNotExist):
		return old, err
	case t.Kind == enroll.Member:
		return nil, errors.New("the token is for a member: " +
			"use it with 'muster server --enroll-file FILE --data-dir DIR'")
	case old == nil:
		return redeem(ctx, dir, nil, t, name, log)
	case old.Kind() != t.Kind:
		return nil, fmt.Errorf("%s holds the identity %s, but the token is for the kind %s: use another directory", old.dir, old.User(), t.Kind)
	case old.TokenID() == t.ID && old.Rights().Ephemeral == 0:
		return old, nil
	case !old.needsToken(ctx, t):
		if t.ID != old.TokenID() && t.Name == old.Name() && cmp.Or(name, t.Name) == t.Name && old.Trusts(t.Pin) && old.Refusal(t.ID) == nil {
			err = old.changeRights(ctx, t, log)
		}
		if err != nil {
			return nil, err
		}
		return old, nil
	case old.Rights().Ephemeral > 0 && wasRevoked(old.Problem()) && (old.TokenID() == t.ID || t.Name == "" && old.Trusts(t.Pin)):
		return old, nil // its successor's name may be free, but is not for this machine
	}
	log.Warn("the cluster no longer accepts this identity; enrolling again with a new key", "user", old.User())
	p, err := redeem(ctx, dir, old.current(), t, cmp.Or(name, t.Name, old.Name()), log)
	if !isFinal(err) {
		return p, err
	}
	log.Warn("cannot enroll again", "error", err)
	old.failed = fmt.Errorf("%w; enrolling again failed: %w", old.failed, err)
	return old, nil
}

func wasRevoked(err error) bool {
	refusal, ok := errors.AsType[*enroll.Refusal](err)
	return ok && refusal.Code == enroll.IdentityRevoked
}

// needsToken reports whether t is of the profile's cluster, and that cluster refuses the identity.
func (p *Profile) needsToken(ctx context.Context, t enroll.Token) bool {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	// The members may all have moved. An address of another cluster fails verification.
	p.MayMoveTo(t.Addresses...)
	chain, err := p.renew(ctx, p.current())
	if chain.DescendsFrom(t.Pin) || p.Trusts(t.Pin) {
		p.tokenPin = t.Pin
		return IsDisowned(err)
	}
	p.via, p.moves = nil, nil
	return false
}

// redeem enrolls a new key in place of old, which may be nil.
func redeem(ctx context.Context, dir string, old *state, t enroll.Token, name string, log *slog.Logger) (*Profile, error) {
	r := record{Kind: t.Kind, Token: t.ID, Entrances: t.Entrances}
	for _, address := range t.Addresses {
		r.Endpoints = append(r.Endpoints, "https://"+address)
	}
	// If another process has enrolled in the meantime, its profile stays.
	keep := func(disk *state) bool { return old == nil || !disk.key.Equal(old.key) }
	p, err := install(ctx, dir, r, keep, func(key *ecdsa.PrivateKey) (exchange.Result, error) {
		return exchange.Enroll(ctx, t, key, name, log)
	})
	if err != nil {
		return nil, err
	}
	p.Via(t.Addresses...)
	_ = p.report(ctx) // Keep and Maintain repeat it
	return p, nil
}

// Create makes a profile whose certificate comes from issue. If it fails or is interrupted, the
// next call passes the same key to issue. If dir holds a profile, Create returns that one, which
// may belong to another cluster; see [Profile.Trusts].
func Create(dir string, kind enroll.Kind, issue func(crypto.PublicKey) (enroll.Response, error)) (*Profile, error) {
	return create(dir, kind, true, issue)
}

// Replace is like [Create], but replaces an existing profile once issue has succeeded.
func Replace(dir string, kind enroll.Kind, issue func(crypto.PublicKey) (enroll.Response, error)) (*Profile, error) {
	return create(dir, kind, false, issue)
}

func create(dir string, kind enroll.Kind, keep bool, issue func(crypto.PublicKey) (enroll.Response, error)) (*Profile, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*lockTimeout)
	defer cancel()
	return install(ctx, dir, record{Kind: kind}, func(*state) bool { return keep }, func(key *ecdsa.PrivateKey) (exchange.Result, error) {
		response, err := issue(key.Public())
		if err == nil && response.Refusal != nil {
			err = response.Refusal
		}
		return exchange.Result{Response: response}, err
	})
}

// install saves a profile that completes r, unless dir holds one that keep accepts.
func install(ctx context.Context, dir string, r record, keep func(*state) bool, issue func(*ecdsa.PrivateKey) (exchange.Result, error)) (p *Profile, err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	created := missingDirectories(dir)
	d, err := createAndLock(ctx, dir)
	if err != nil {
		return nil, fmt.Errorf("cannot create the profile in %s: %w", dir, err)
	}
	defer func() {
		removeEmpty(created) // before unlocking, so that a waiting process notices
		d.close()
		removeEmpty(created) // for systems that cannot remove an open directory
	}()
	switch disk, err := d.load(); {
	case errors.Is(err, fs.ErrNotExist):
		if err := d.checkVacant(); err != nil {
			return nil, err
		}
	case err != nil:
		return nil, err
	default:
		if err := d.finish(disk); err != nil { // its key must not pass for a pending one
			return nil, fmt.Errorf("cannot update the profile in %s: %w", dir, err)
		}
		if keep(disk) {
			return newProfile(dir, disk), nil
		}
	}
	s, err := d.obtain(r, issue)
	if err != nil {
		return nil, err
	}
	if err := d.save(s); err != nil {
		return nil, fmt.Errorf("cannot save the profile in %s (%w): correct that and repeat the command", dir, err)
	}
	return newProfile(dir, s), nil
}

// obtain gets a certificate for the pending key, which it creates if there is none.
func (d *directory) obtain(r record, issue func(*ecdsa.PrivateKey) (exchange.Result, error)) (s *state, err error) {
	key := d.pendingKey()
	fresh := key == nil
	if fresh {
		if key, err = d.newPendingKey(); err != nil {
			return nil, err
		}
	}
	result, err := issue(key)
	var refusal *enroll.Refusal
	var unanswered *exchange.UnansweredError
	switch {
	case err == nil:
		return r.with(&result, key)
	case !fresh && errors.As(err, &refusal) && refusal.Code == enroll.IdentityRevoked:
		// An earlier attempt did enroll the key, and it has been revoked since.
		if d.root.Remove(pendingFile) == nil {
			return d.obtain(r, issue)
		}
	case fresh && (isFinal(err) || errors.As(err, &unanswered) && !unanswered.Sent):
		_ = d.root.Remove(pendingFile) // a leftover key is harmless
	}
	return nil, err
}

// checkVacant returns an error if a new profile would be exposed, or would overwrite other files.
func (d *directory) checkVacant() error {
	for _, name := range []string{keyFile, certFile, caFile} {
		if _, err := d.root.Lstat(name); err == nil {
			return fmt.Errorf("%s exists, but is not part of a profile: remove it, or use another directory", d.path(name))
		}
	}
	return d.checkModes()
}

// missingDirectories returns dir and its parents, innermost first, as far as they do not exist.
func missingDirectories(dir string) (missing []string) {
	for ; !slices.Contains(missing, dir); dir = filepath.Dir(dir) {
		if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		missing = append(missing, dir)
	}
	return missing
}

func removeEmpty(directories []string) {
	for _, path := range directories {
		_ = os.Remove(path) // fails unless the directory is empty
	}
}

// createAndLock returns dir, locked. It starts again if the previous holder of the lock has removed
// the directory.
func createAndLock(ctx context.Context, dir string) (*directory, error) {
	for {
		if err := vfs.EnsureDir(vfs.OS(), dir); err != nil {
			return nil, err
		}
		d, err := openDirectory(dir)
		if err != nil {
			return nil, err
		}
		if err := d.lock(ctx); err != nil {
			d.close()
			return nil, err
		}
		opened, err := d.root.Stat(".")
		if named, _ := os.Stat(dir); err == nil && os.SameFile(opened, named) {
			return d, nil
		}
		d.close()
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
}
