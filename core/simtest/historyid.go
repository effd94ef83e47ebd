package simtest

import (
	"bytes"

	"github.com/musterhq/muster/core/machine"
)

// committedHistory records the first BeginHistory command in the log, which sets the cluster's
// history ID. Later ones have no effect.
type committedHistory struct {
	index uint64 // log index of the command; 0 until it is committed
	body  []byte
}

func (h *committedHistory) begin(index uint64, body []byte) {
	if h.index == 0 {
		h.index, h.body = index, bytes.Clone(body)
	}
}

// check compares a member's history ID with the log.
func (h *committedHistory) check(w *World, m *member) {
	v := m.n.View()
	begun := h.index != 0 && v.Index >= h.index
	switch {
	case begun != v.History.Known() || begun && !bytes.Equal(machine.EncodeBeginHistory(v.History), h.body):
		w.fail("%s has the history ID %q at index %d, but the log has %x at index %d", m.name, v.History, v.Index, h.body, h.index)
	case begun != (v.Level >= machine.HistorySince):
		w.fail("%s has the history ID %q, which is inconsistent with feature level %d", m.name, v.History, v.Level)
	}
}
