package link

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/linkstate"
	"github.com/musterhq/muster/sdk"
)

var errNoCursor = errors.New("the link's cursor is gone")

// readCursor reads the stored cursor.
func (c *copier) readCursor(ctx context.Context) error {
	r, err := c.cfg.Client.Get(ctx, c.cursorKey)
	if err != nil {
		return err
	}
	kv, found := r.First()
	if !found {
		return errNoCursor
	}
	switch c.cursor, err = linkstate.DecodeCursor(kv.Value); {
	case errors.Is(err, linkstate.ErrVersion):
		return refuse("%w: run the release that wrote it, or start over with 'muster ctl dc forget %s'", err, c.cfg.DC)
	case err != nil:
		// Nothing says that the source is still the one that was copied, so deletes are held back.
		c.log.Warn("the cursor is damaged; the source is listed again", "error", err)
		c.cursor = linkstate.Cursor{From: c.cfg.From, To: c.cfg.To, Leased: c.leased, Relist: true, Replaced: time.Now()}
	}
	if c.cursor.From != c.cfg.From {
		return refuse("%q is already the copy of %q: choose another destination", c.to, c.cursor.From)
	}
	c.cursorRev = kv.ModRevision
	return nil
}

// join makes sure that the own cluster has a name and a cursor for this copy.
func (c *copier) join(ctx context.Context) error {
	own, err := linkstate.Identify(ctx, c.cfg.Client)
	switch {
	case err != nil:
		return err
	case own.Name == "":
		return refuse("this cluster has no data centre name: give it one with 'muster ctl dc name NAME'")
	case own.Name == c.cfg.DC:
		return refuse("%q is this cluster's own name: name the other data centre", own.Name)
	}
	c.own.Name = own.Name
	if err = c.readCursor(ctx); errors.Is(err, errNoCursor) {
		if c.own.Revision > 0 && own.Continues(c.own) { // the own cluster had the cursor, and was not restored since
			return ErrForgotten
		}
		err = c.claim(ctx)
	}
	if err == nil {
		c.own = own
	}
	return err
}

// claim creates the cursor, which reserves the destination. A source that is out of reach doesn't prevent that; the wrong one does.
func (c *copier) claim(ctx context.Context) error {
	c.cursor = linkstate.Cursor{From: c.cfg.From, To: c.cfg.To, Leased: c.leased, Relist: true}
	if _, _, err := c.inspect(ctx, false); errors.As(err, new(refusal)) {
		return err
	}
	for {
		free, err := c.destinationFree(ctx)
		if err == nil {
			_, err = c.cfg.Client.Txn(ctx, sdk.Txn{
				If:   append(free, sdk.CmpCreate(c.cursorKey, "=", 0)),
				Then: []sdk.Op{sdk.OpPut(c.cursorKey, c.cursor.Encode())},
			})
		}
		// Another copier of the same copy may have been faster.
		if read := c.readCursor(ctx); !errors.Is(read, errNoCursor) {
			return read
		}
		if err != nil {
			return err
		}
	}
}

// destinationFree refuses a destination for plain keys that is in use, and returns the conditions under which it stays free.
func (c *copier) destinationFree(ctx context.Context) ([]sdk.Cmp, error) {
	if c.registry {
		return nil, nil
	}
	others, rev, err := linkstate.KeyCopies(ctx, c.cfg.Client)
	if err != nil {
		return nil, err
	}
	for _, other := range others {
		if overlap(other.To, c.to) {
			return nil, refuse("%q overlaps %q, which is copied from %s: choose another destination", c.to, other.To, other.DC)
		}
	}
	r, err := c.cfg.Client.Get(ctx, c.to, sdk.WithPrefix(), sdk.WithCountOnly())
	if err == nil && r.Count > 0 {
		err = refuse("%q is in use (keys: %d), and a link deletes what its source lacks: choose an empty prefix, or delete those keys", c.to, r.Count)
	}
	return []sdk.Cmp{sdk.CmpCreate(c.to, "=", 0).WithPrefix(), sdk.CmpCreate(linkstate.StatePrefix, "<", rev+1).WithPrefix()}, err
}

// inspect connects to the source once and compares it with the cursor.
func (c *copier) inspect(ctx context.Context, anySuccessor bool) (id linkstate.Identity, replaced bool, err error) {
	src, err := c.connect(ctx, anySuccessor)
	if err != nil {
		return id, false, err
	}
	defer src.close()
	return src.compare(ctx, c.cursor)
}
