package budget

import "context"

// LimitOversize makes each account acquire one oversize answer at a time: one that is larger than
// half of b, and so is not counted in full. A stalled holder is aborted if the next one waits.
// It must be called before b is used.
func (b *Budget) LimitOversize() { b.oversize = &Gate{budget: b, turns: 1} }

func (h *Hold) needsTurn(n int64) bool {
	b := h.budget
	if b.oversize == nil || n <= b.limit/2 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return h.turn == nil
}

func (h *Hold) acquireInTurn(ctx context.Context, n int64) error {
	b := h.budget
	_, err := b.wait(ctx, h.name, b.oversize, func() {
		q := b.accounts[h.name].queues[b.oversize]
		if h.closed || h.turn != nil { // changed during the wait
			q.running--
			b.oversize.running--
		} else {
			h.turn = q
		}
		h.add(n)
	})
	return err
}

func (h *Hold) endTurn() {
	h.turn.running--
	h.turn.gate.running--
	h.budget.tidy(h.turn)
	h.turn = nil
}

// delaysOthers reports whether h has a turn that another caller waits for.
func (h *Hold) delaysOthers() bool {
	if h.turn == nil {
		return false
	}
	return h.turn.waiters.Len() > 0 || h.turn.gate.running > extraTurns && h.budget.oversizeWaits()
}

func (b *Budget) oversizeWaits() bool {
	if b.oversize == nil || b.oversize.running == 0 {
		return false
	}
	for q := range b.waiting {
		if q.gate == b.oversize {
			return true
		}
	}
	return false
}
