package exchange

import (
	"cmp"
	"context"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// Enroll trades a token for a certificate for key, which the caller must have saved. An empty name
// means the token's. Enroll retries until ctx ends, and the error then wraps an [UnansweredError].
// It gives up earlier only with a final [enroll.Refusal]. log may be nil.
func Enroll(ctx context.Context, t enroll.Token, key crypto.Signer, name string, log *slog.Logger) (Result, error) {
	name = cmp.Or(name, t.Name)
	if err := enroll.CheckName(t.Kind, name); err != nil {
		return Result{}, &enroll.Refusal{Code: enroll.Malformed, Message: err.Error()}
	}
	r := round{
		addresses: t.Addresses, pins: []enroll.Digest{t.Pin}, key: key,
		request: enroll.Request{Kind: t.Kind, Name: name, Token: t.ID, Secret: t.Secret},
		check: func(resp *enroll.Response) error {
			if t.Kind == enroll.Member {
				return checkMember(resp)
			}
			return checkIssued(resp, t.Kind, name, key)
		},
	}
	backoff := retry.Jittered(250*time.Millisecond, 5*time.Second)
	var last *UnansweredError
	var logged time.Time
	for {
		result, err := r.run(ctx)
		var failed *UnansweredError
		if !errors.As(err, &failed) {
			return result, err
		}
		failed.Sent = failed.Sent || last != nil && last.Sent
		if failed.Strangers && !failed.Sent {
			return Result{}, &enroll.Refusal{Code: enroll.ForeignCluster, Message: fmt.Sprintf(
				"the token's cluster is not at the token's addresses (%v); create a new token on the cluster that this machine should join", failed)}
		}
		if ctx.Err() != nil && last != nil {
			failed.causes = last.causes // an interrupted round says less
		}
		last = failed
		if log != nil && ctx.Err() == nil && time.Since(logged) > 10*time.Second {
			logged = time.Now()
			log.Warn("cannot enroll yet; retrying", "token", t.ID, "error", failed)
		}
		if !backoff.Wait(ctx) {
			return Result{}, fmt.Errorf("no member completed the enrollment (%w): %w", last, context.Cause(ctx))
		}
	}
}

func checkMember(r *enroll.Response) error {
	if r.Member == nil || len(r.Member.Keys) == 0 {
		return errors.New("the member's response lacks the CA keys")
	}
	return nil
}

func checkIssued(r *enroll.Response, kind enroll.Kind, name string, key crypto.Signer) error {
	if r.Name != name {
		return fmt.Errorf("the member's response is for the name %q, not %q", r.Name, name)
	}
	if _, err := Check(r, kind, key.Public()); err != nil {
		return fmt.Errorf("the member's response is unusable: %w", err)
	}
	return nil
}

// A Machine is an enrolled agent, link or client. Its methods try each address at most once, and
// fail with a final [enroll.Refusal] or an [UnansweredError].
type Machine struct {
	Kind       enroll.Kind
	Name       string
	Key        crypto.Signer
	Addresses  []string        // host:port
	Pins       []enroll.Digest // of the CAs that the machine trusts
	Generation uint64          // of those CAs
	// Certificate, if set, is the one that a renewal replaces.
	Certificate *x509.Certificate
	// Rank, if set, orders the answers. One of rank 0 is used promptly. Otherwise all members are
	// asked, and the answer with the lowest rank is used.
	Rank func(*Result) int
}

// Renew returns a new certificate and the current CAs.
//
// A lower generation than the machine's would bring back a retired CA, or drop a new one. Renew
// accepts it only if the quorum has confirmed it, as happens after a restore.
//
// A member without a quorum cannot check its clock, and may be cut off because of it. Renew does
// not let such a member replace a valid certificate with a misdated one.
func (m Machine) Renew(ctx context.Context) (Result, error) {
	r := m.round(enroll.Request{Generation: m.Generation})
	r.check = func(resp *enroll.Response) error {
		if resp.Generation < m.Generation && !resp.Confirmed {
			return fmt.Errorf("the member lags: its CAs are of generation %d, and this machine has %d", resp.Generation, m.Generation)
		}

		if !resp.Confirmed && resp.Generation == m.Generation && m.Certificate != nil && isValidNow(m.Certificate) {
			if err := checkDates(resp.Certificate, m.Certificate); err != nil {
				return err
			}
		}
		return checkIssued(resp, m.Kind, m.Name, m.Key)
	}
	return r.run(ctx)
}

// Report tells the cluster what the machine has stored. It needs a quorum.
func (m Machine) Report(ctx context.Context, stored enroll.Stored) error {
	_, err := m.round(enroll.Request{Stored: &stored}).run(ctx)
	return err
}

func (m Machine) round(req enroll.Request) *round {
	req.Kind, req.Name = m.Kind, m.Name
	return &round{addresses: m.Addresses, pins: m.Pins, key: m.Key, request: req, rank: m.Rank, held: m.Certificate}
}
