package authcache

import (
	"maps"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/historyid"
)

const accountsFormat = "muster etcd accounts 1"

type savedAccounts struct {
	Version  savedEpoch         `json:"version"`
	Accounts map[string]account `json:"accounts"`
}

// savedEpoch is an Epoch with the JSON names of this file's format.
type savedEpoch struct {
	Cluster  uint64       `json:"cluster"`
	Enabled  bool         `json:"enabled"`
	Revision uint64       `json:"revision"`
	History  historyid.ID `json:"history,omitzero"`
}

// load reads the accounts file. If it is missing or invalid, all reads are refused until the
// cluster responds.
func (a *Accounts) load() {
	var saved savedAccounts
	if !a.file.load(&saved) {
		return
	}
	a.epoch = reading{Epoch: Epoch(saved.Version), header: &pb.ResponseHeader{ClusterId: saved.Version.Cluster}}
	for user, known := range saved.Accounts {
		known.epoch = a.epoch.Epoch
		a.byUser[user] = known
	}
}

// Save writes the accounts that are confirmed in the current epoch and have any read permission.
func (a *Accounts) Save() {
	a.saving.Lock()
	defer a.saving.Unlock()
	epoch, accounts := a.all()
	if epoch.header == nil {
		return // an empty file would state that authentication is disabled
	}
	maps.DeleteFunc(accounts, func(_ string, known account) bool { return known.epoch != epoch.Epoch || len(known.Reads) == 0 })
	a.file.save(savedAccounts{Version: savedEpoch(epoch.Epoch), Accounts: accounts})
}

// SaveErr returns the error of the last write of the file, or nil.
func (a *Accounts) SaveErr() error { return a.file.Err() }
