package budget

import "context"

// LimitOversize limits each account to one oversize response at a time. A response is oversize if
// it exceeds half of b's limit. Only part of such a response counts against the budget. If an
// oversize response stalls while another is waiting, the stalled one is aborted. LimitOversize must
// be called before b is used.
func (b *Budget) LimitOversize() { b.oversize = &Gate{budget: b, slots: 1} }

func (h *Hold) needsSlot(n int64) bool {
	b := h.budget
	if b.oversize == nil || n <= b.limit/2 {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return h.slot == nil
}

func (h *Hold) acquireWithSlot(ctx context.Context, n int64) error {
	b := h.budget
	_, err := b.wait(ctx, h.name, b.oversize, func() {
		q := b.accounts[h.name].queues[b.oversize]
		// Give the slot back if h was closed, or got another slot, during the wait.
		if h.closed || h.slot != nil {
			q.running--
			b.oversize.running--
		} else {
			h.slot = q
		}
		h.add(n)
	})
	return err
}

func (h *Hold) releaseSlot() {
	h.slot.running--
	h.slot.gate.running--
	h.budget.removeIfIdle(h.slot)
	h.slot = nil
}

// delaysOthers reports whether h holds a slot that another caller is waiting for.
func (h *Hold) delaysOthers() bool {
	if h.slot == nil {
		return false
	}
	return h.slot.waiters.Len() > 0 || h.slot.gate.running > extraSlots && h.budget.oversizeWaits()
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
