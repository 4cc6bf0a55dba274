package seriatim;

/** The opcodes of the requests that this client sends. */
enum Op {
    HELLO(1),
    BEGIN(2),
    COMMIT(3),
    ABORT(4),
    INVALIDATE(5),
    STATUS(6),
    SETTLE(7),
    SNAPSHOT(8),
    TIMESTAMPS(9),
    STATE(10),
    PING(13),
    CHECKPOINT(15),
    REGISTER_STORE(20),
    CLEAN_BOUND(22),
    STORE_CLEANED(23),
    RECORD(28),
    LEASE_BATCHES(29),
    BATCH_APPLIED(30),
    BATCH_FAILED(31),
    TRANSACTION(36),
    FOLLOW(37),
    TABLES(38),
    TRANSACTION_EXTENDED(42),
    FOLLOW_EXTENDED(43),
    TRANSACTION_JOBS(44),
    WORKER(45);

    private final int code;

    Op(int code) {
        this.code = code;
    }

    int code() {
        return code;
    }

    /** Whether it has the fields of an extended request. */
    boolean isExtended() {
        return code >= TRANSACTION_EXTENDED.code;
    }

    int replyCode() {
        return code + 0x80;
    }
}
