package watch

// owner counts the watchers of one account. It is guarded by Hub.mu.
type owner struct {
	name               string
	watchers, keyBytes int
}

// extraKeyBytes is an allowance for long keys. An owner's watched keys may total this many bytes,
// plus keyBytesPerWatcher for each of its watchers.
const extraKeyBytes = 16 << 20

// admitsLocked reports whether the limits allow another watcher for the named owner.
func (h *Hub) admitsLocked(name string, keyBytes int) bool {
	limit := h.maxWatchers
	if name != "" {
		var held owner
		if o := h.mu.owners[name]; o != nil {
			held = *o
		}
		if held.keyBytes+keyBytes > extraKeyBytes+held.watchers*keyBytesPerWatcher {
			return false
		}
		if few := h.maxWatchers / 64; held.watchers < few && held.keyBytes+keyBytes <= few*keyBytesPerWatcher {
			limit += h.maxWatchers / 8
		}
	}
	return h.mu.watchers < limit && h.mu.keyBytes+keyBytes <= limit*keyBytesPerWatcher
}

// addOwnedLocked counts a watcher and returns its owner, or nil if name is empty.
func (h *Hub) addOwnedLocked(name string, keyBytes int) *owner {
	if name == "" {
		return nil
	}
	o := h.mu.owners[name]
	if o == nil {
		if h.mu.owners == nil {
			h.mu.owners = map[string]*owner{}
		}
		o = &owner{name: name}
		h.mu.owners[name] = o
	}
	o.watchers++
	o.keyBytes += keyBytes
	return o
}

func (h *Hub) removeOwnedLocked(o *owner, keyBytes int) {
	if o == nil {
		return
	}
	o.keyBytes -= keyBytes
	if o.watchers--; o.watchers == 0 {
		delete(h.mu.owners, o.name)
	}
}
