package keyspace

// A Store returns the value and the lease of a key, and whether the key exists.
type Store func(key []byte) (value []byte, lease int64, ok bool)

// A Write is a put or a delete of a single key.
type Write struct {
	Key    []byte
	Delete bool
	Value  []byte
	Lease  int64
	// Inherits is set for a put that keeps the stored value or lease.
	Inherits bool
}

// CheckWrites returns a Refusal unless the host may make the writes, which one command is about to
// execute. The store holds the state before that command. The caller checks each key with CheckKey
// or CheckDelete, and each put's lease with Owns or CheckLease.
//
// The order of the writes does not matter: an instance key that passes is either missing or the
// host's own, both before and after each write.
func (h *Host) CheckWrites(store Store, writes []Write) error {
	registers := map[string]bool{} // the instances that the command puts
	for _, w := range writes {
		if c, ref := h.classify(w.Key); c == HostOwnInstance && !w.Delete {
			registers[string(ref)] = true
		}
	}
	for _, w := range writes {
		c, ref := h.classify(w.Key)
		if c == HostByRole {
			continue
		}
		if !w.Delete && (w.Lease == 0 || w.Inherits) {
			return refuse("an enrolled agent must give a value and a lease in each put of %s", w.Key)
		}
		var err error
		switch c {
		case HostOwnInstance:
			if _, err = h.checkStored(store, ref); err == nil && !w.Delete {
				err = h.checkRecord(ref, w.Value)
			}
		case HostOwnDependent:
			var exists bool
			if exists, err = h.checkStored(store, ref); !exists && !w.Delete && !registers[string(ref)] {
				err = refuse("instance %s is not registered: register it before writing %s", ref, w.Key)
			}
		case HostOwnOverride:
			err = h.checkOverride(store, w)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkStored reports whether an instance exists, and returns a Refusal if it is not the host's.
func (h *Host) checkStored(store Store, ref []byte) (exists bool, err error) {
	value, _, exists := store(append([]byte(Instances), ref...))
	if !exists {
		return false, nil
	}
	switch node, _ := Claims(value); node {
	case h.Node:
		return true, nil
	case "":
		return true, refuse("instance %s is registered without a node name: choose another id, or delete %s%s", ref, Instances, ref)
	default:
		return true, refuse("instance %s belongs to node %.63q: choose another id, or remove the instance from that node", ref, node)
	}
}

// checkRecord returns a Refusal unless a new instance record names the host. The owner matters too,
// because registrars take a record with their name for one that they have left behind.
func (h *Host) checkRecord(ref, value []byte) error {
	switch node, owner := Claims(value); {
	case node != h.Node:
		return refuse("instance %s has the node %.63q, but this agent is enrolled as %s: use that node name", ref, node, h.Node)
	case h.Local != nil && (owner == "http" || owner == "sdk"):
		// These are the owners of the registry's HTTP API and of discovery.Announce.
	case owner != "" && owner != h.Node:
		return refuse("instance %s would have the owner %.63q, but the identity of host %s is only for its agent's own registrations: "+
			"add the service to the agent, or use a user or a client's profile", ref, owner, h.Node)
	}
	return nil
}

// checkOverride lets a host change only an override that it has set itself, which its lease shows.
// A host therefore cannot undo an operator's drain.
func (h *Host) checkOverride(store Store, w Write) error {
	if _, lease, exists := store(w.Key); exists && !h.Owns(lease) {
		return refuse("an operator has set an override on node %s: end it with 'muster ctl node resume %s'", h.Node, h.Node)
	}
	if !w.Delete && !h.Owns(w.Lease) {
		return refuse("the override of node %s needs a lease that was granted to that node: "+
			"on the host, use 'muster agent maintenance' or 'consul maint'", h.Node)
	}
	return nil
}
