package seriatim

import (
	"context"
	"sync"
	"sync/atomic"
)

// placeholderStore stands for the stores that have no name. Nobody cleans it.
const placeholderStore = "unregistered participants"

// registrations are the stores that a client has registered. Goroutines may register one name twice, which is harmless.
type registrations struct {
	names sync.Map
	told  atomic.Bool // the program registers its stores itself
}

// ensureStore registers the store of a participant, unless that is done.
func (c *Client) ensureStore(ctx context.Context, p Participant) error {
	name := placeholderStore
	if named, ok := p.(StoreNamer); ok {
		name = named.StoreName()
	} else if c.stores.told.Load() {
		return nil
	}
	if _, done := c.stores.names.Load(name); done {
		return nil
	}
	_, err := c.register(ctx, name)
	return err
}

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
	if isNew, err = c.register(ctx, name); err == nil {
		c.stores.told.Store(true)
	}
	return isNew, err
}

func (c *Client) register(ctx context.Context, name string) (isNew bool, err error) {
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
	if err = d.endWith(err); err == nil {
		c.stores.names.Store(name, nil)
	}
	return isNew, err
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
