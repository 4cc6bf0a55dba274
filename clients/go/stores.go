package seriatim

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// placeholderStore stands for the stores that have no name. Nobody cleans it.
const placeholderStore = "unregistered participants"

// trustedFor is how long a registration is trusted. An operator may remove it, and a restore may lose it.
const trustedFor = 5 * time.Second

// A moment is a time in one run of the server.
type moment struct {
	boot uint64
	time time.Time
}

// registrations are the stores that a client has registered. Goroutines may register one name twice, which is harmless.
type registrations struct {
	asked     sync.Map    // for each name, the moment before the latest request that succeeded
	byProgram sync.Map    // the names given to RegisterStore
	hasNamed  atomic.Bool // one of the stores is not the placeholder, so begins have flagRegistered
}

// ensureStore registers the stores that a participant may write to, unless that has just been done.
func (c *Client) ensureStore(ctx context.Context, p Participant) (err error) {
	if named, ok := p.(StoreNamer); ok {
		return c.renew(ctx, named.StoreName())
	}
	told := false
	c.stores.byProgram.Range(func(name, _ any) bool {
		told, err = true, c.renew(ctx, name.(string))
		return err == nil
	})
	if told {
		return err
	}
	return c.renew(ctx, placeholderStore)
}

func (c *Client) renew(ctx context.Context, name string) error {
	known, _ := c.stores.asked.Load(name)
	if asked, ok := known.(moment); ok && asked.boot == c.boot.Load() && time.Since(asked.time) < trustedFor {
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
//
// A client that has registered one store, here or through a [StoreNamer], must register every store that it writes to.
func (c *Client) RegisterStore(ctx context.Context, name string) (isNew bool, err error) {
	if isNew, err = c.register(ctx, name); err == nil {
		c.stores.byProgram.Store(name, nil)
	}
	return isNew, err
}

func (c *Client) register(ctx context.Context, name string) (isNew bool, err error) {
	if err := checkStoreName(name); err != nil {
		return false, err
	}
	asked := moment{c.boot.Load(), time.Now()}
	d, err := c.ask(ctx, opRegisterStore, appendText(nil, name))
	if err != nil {
		return false, err
	}
	if err = d.storeResult(); err == nil {
		isNew = d.flag()
	}
	if err = d.endWith(err); err == nil {
		c.stores.asked.Store(name, asked)
		if name != placeholderStore {
			c.stores.hasNamed.Store(true)
		}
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
