package seriatim

import "context"

// CleanBound holds the bounds up to which a store may clean.
type CleanBound struct {
	// Clean bounds the versions of invalid transactions that can be removed: no more of their writes will arrive.
	Clean uint64
	// Visibility bounds the versions of which readers need only each key's newest that is not invalid.
	Visibility uint64
}

// RegisterStore makes the server keep invalid transactions until this store has cleaned them. Call it before the store's first
// write. It returns false if the store was already registered.
func (c *Client) RegisterStore(ctx context.Context, name string) (isNew bool, err error) {
	if err := checkStoreName(name); err != nil {
		return false, err
	}
	d, err := c.ask(ctx, opRegisterStore, appendText(nil, name))
	if err != nil {
		return false, err
	}
	if err = d.storeResult(); err == nil {
		isNew = d.flag()
	}
	return isNew, d.endWith(err)
}

// CleanBound returns the bounds up to which a store may clean, using a snapshot that is taken after this call.
func (c *Client) CleanBound(ctx context.Context) (CleanBound, error) {
	d, err := c.ask(ctx, opCleanBound, nil)
	if err != nil {
		return CleanBound{}, err
	}
	bound := CleanBound{Clean: d.u64(), Visibility: d.u64()}
	return bound, d.end()
}

// StoreCleaned reports that the store has durably removed all writes of invalid transactions up to bound.
func (c *Client) StoreCleaned(ctx context.Context, name string, bound uint64) error {
	if err := checkStoreName(name); err != nil {
		return err
	}
	d, err := c.ask(ctx, opStoreCleaned, appendU64(appendText(nil, name), bound))
	if err != nil {
		return err
	}
	return d.endWith(d.storeResult())
}
