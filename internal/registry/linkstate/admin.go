package linkstate

import (
	"context"
	"crypto/rand"

	"github.com/musterhq/muster/sdk"
)

// Mark stores a random ID for the cluster unless it already has one.
func Mark(ctx context.Context, c *sdk.Client) error {
	_, err := c.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(IDKey, "=", 0)}, Then: []sdk.Op{sdk.OpPut(IDKey, []byte(rand.Text()))}})
	return err
}

// SetName sets the cluster's data centre name and returns the resulting name. It replaces an
// existing name only if force is set.
func SetName(ctx context.Context, c *sdk.Client, name string, force bool) (string, error) {
	if err := Mark(ctx, c); err != nil {
		return "", err
	}
	txn := sdk.Txn{Then: []sdk.Op{sdk.OpPut(NameKey, []byte(name))}, Else: []sdk.Op{sdk.OpGet(NameKey)}}
	if !force {
		txn.If = []sdk.Cmp{sdk.CmpCreate(NameKey, "=", 0)}
	}
	r, err := c.Txn(ctx, txn)
	if err != nil || r.Succeeded {
		return name, err
	}
	kv, _ := r.Results[0].Get.First()
	return string(kv.Value), nil
}

// Forget removes a data centre's registry replica, cursors and locks in one transaction. The
// replicators of that data centre then exit. Forget returns the number of keys removed.
func Forget(ctx context.Context, c *sdk.Client, dc string) (deleted int64, err error) {
	var txn sdk.Txn
	for _, prefix := range []string{Root(dc), StateRoot(dc)} {
		txn.Then = append(txn.Then, sdk.OpDelete(prefix, sdk.WithPrefix()))
	}
	r, err := c.Txn(ctx, txn)
	for _, result := range r.Results {
		deleted += result.Delete.Deleted
	}
	return deleted, err
}
