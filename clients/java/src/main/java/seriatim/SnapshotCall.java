package seriatim;

/** Takes a snapshot for reads outside a transaction. */
final class SnapshotCall extends Call<Snapshot> {
    private boolean mismatched;

    SnapshotCall(Engine engine, long timeout) {
        super(engine, timeout);
    }

    @Override
    Op op() {
        return Op.SNAPSHOT;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        View base = mismatched ? null : exchange.known().base();
        if (base == null) {
            out.u8(0);
        } else {
            base.encodeAsBase(out.u8(1));
        }
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        View view = exchange.known().readView(in);
        if (view != null) {
            long expiry = exchange.sentAt() + engine().session().server().snapshotAge();
            succeed(new Snapshot(view, () -> Time.now() > expiry));
            return;
        }
        SeriatimException error =
                Decoder.malformed("a snapshot that does not match its base or digest");
        if (mismatched) {
            throw error;
        }
        mismatched = true;
        retry(error, 0);
    }
}
