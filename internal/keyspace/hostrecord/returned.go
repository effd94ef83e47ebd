package hostrecord

// ShowsRunning reports whether an instance on the node, with the given owner and an existing lease,
// shows that the host is running, whatever h says. h is nil for a host without a record.
//
// An agent that writes no records may return to a host whose record says that it is gone. If an
// agent wrote the record, only an agent's instances count, because other programs may register
// instances on a host whose agent is dead. An agent uses the node name as the owner.
func (h *Host) ShowsRunning(node, owner string) bool {
	return h == nil || h.Inferred || owner == node
}
