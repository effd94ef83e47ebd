package profile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

// A refusedToken is the ID of a token, and the reason why the cluster refused it.
type refusedToken struct {
	ID string `json:"id"`
	enroll.Refusal
}

// Refusal returns why the token with the given ID could not change the identity's rights, or nil.
// The profile remembers only the last such token.
func (p *Profile) Refusal(tokenID string) *enroll.Refusal {
	if r := p.current().Refused; r != nil && r.ID == tokenID {
		return new(r.Refusal)
	}
	return nil
}

// SaveRights records rights that the cluster has reported between two renewals.
func (p *Profile) SaveRights(ctx context.Context, r enroll.Rights) error {
	defer p.reload()
	return p.update(ctx, func(disk *state) (*state, error) {
		if reflect.DeepEqual(disk.Rights, r) {
			return nil, nil
		}
		next := *disk
		next.Rights = r
		return &next, nil
	})
}

// changeRights redeems a token for the identity's own name with its present key. A refusal is not an
// error: it is logged and saved, so that a token that stays on the disk is reported only once. No
// other goroutine may use p yet.
func (p *Profile) changeRights(ctx context.Context, t enroll.Token, log *slog.Logger) error {
	s := *p.current()
	t.Addresses = p.addresses()
	limited, cancel := context.WithTimeout(ctx, 2*checkTimeout)
	defer cancel()
	result, err := exchange.Enroll(limited, t, s.key, s.Name, nil)
	next := &s
	if refusal, ok := errors.AsType[*enroll.Refusal](err); ok {
		log.Warn("ignoring the enrollment token; the identity keeps its rights", "user", p.User(), "error", err)
		s.Refused, err = &refusedToken{t.ID, *refusal}, nil
	} else if err == nil {
		s.Token, s.Refused = t.ID, nil
		next, err = s.renewed(result, p.moves)
	}
	if err != nil {
		return fmt.Errorf("cannot change the rights of %s: %w", p.User(), err)
	}
	p.store(ctx, next)
	_ = p.report(ctx) // Keep and Maintain repeat it
	return nil
}
