package ops

import (
	"encoding/json"
	"expvar"
	"fmt"
	"io"
	"net/http"
)

// serveVars handles /debug/vars. It reports Go's variables, including the command line, and the two
// variables that etcd adds. Those two are not published through expvar, because one process may run
// several members.
func (o *Ops) serveVars(w http.ResponseWriter, r *http.Request) {
	if !requireGet(w, r) {
		return
	}
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	all := map[string]json.RawMessage{}
	expvar.Do(func(v expvar.KeyValue) { all[v.Key] = json.RawMessage(v.Value.String()) })
	all["file_descriptor_limit"] = json.RawMessage(fmt.Sprintf("%.0f", openFilesLimit()))
	all["raft.status"] = json.RawMessage(o.raftStatus())
	_, _ = io.WriteString(w, mustJSON(all)) // fails only if the client has disconnected
}

// raftStatus returns the fields of etcd's raft.status that are useful outside raft.
func (o *Ops) raftStatus() string {
	s := o.cfg.Member.Stats()
	role := "StateFollower"
	if s.IsLeader {
		role = "StateLeader"
	}
	return mustJSON(struct {
		ID      string `json:"id"`
		Term    uint64 `json:"term"`
		Commit  uint64 `json:"commit"`
		Lead    string `json:"lead"`
		State   string `json:"raftState"`
		Applied uint64 `json:"applied"`
	}{fmt.Sprintf("%x", o.cfg.MemberID), s.Term, s.ProposalsCommitted, fmt.Sprintf("%x", o.cfg.Member.Leader()), role, s.ProposalsApplied})
}
