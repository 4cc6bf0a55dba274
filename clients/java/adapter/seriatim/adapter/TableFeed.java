package seriatim.adapter;

import seriatim.Commit;
import seriatim.FeedFilter;

import java.util.HashMap;
import java.util.Map;

/** The feed's filters and commits in the driver's terms. */
final class TableFeed {
    private TableFeed() {}

    static FeedFilter filter(Step step) {
        FeedFilter filter = FeedFilter.defaults().withDrops(step.flag("drops"));
        if (step.has("tables") && step.list("tables").isEmpty()) {
            filter = filter.withTables();
        }
        for (Step selector : step.inners("tables")) {
            filter = withSelector(filter, selector);
        }
        return step.has("topics")
                ? filter.withTopics(step.texts("topics").toArray(new String[0]))
                : filter;
    }

    private static FeedFilter withSelector(FeedFilter filter, Step selector) {
        String table = selector.text("table");
        if (!selector.has("prefix")) {
            return filter.withTables(table);
        }
        return selector.key("prefix")
                .apply(
                        k -> filter.withPrefix(table, k),
                        k -> filter.withPrefix(table, k),
                        k -> filter.withPrefix(table, k));
    }

    static Map<String, Object> commit(Step op, Commit commit) {
        Map<String, Object> result = new HashMap<>();
        result.put("position", commit.position());
        result.put("pointer", Results.unsigned(commit.id()));
        result.put("label", commit.label());
        result.put("token_name", commit.tokenName());
        result.put("changes", Results.map(commit.changes(), change -> change(op, change)));
        result.put("messages", Results.map(commit.messages(), TableFeed::message));
        result.put("is_copy", commit.isCopy());
        result.put("piece", commit.piece().map(TableFeed::piece).orElse(null));
        result.put("cleared", commit.cleared().map(TableFeed::cleared).orElse(null));
        return result;
    }

    private static Map<String, Object> message(Commit.Message message) {
        return Map.of("topic", message.topic(), "payload", Results.text(message.payloadBytes()));
    }

    private static Map<String, Object> piece(Commit.Piece piece) {
        return Map.of("number", piece.number(), "is_last", piece.isLast());
    }

    private static Map<String, Object> cleared(Commit.Cleared cleared) {
        return Map.of("table", cleared.table(), "dropped", cleared.isDropped());
    }

    private static Map<String, Object> change(Step op, Commit.Change change) {
        Map<String, Object> result = new HashMap<>();
        result.put("table", change.table());
        result.put("key", TableReads.key(op, change));
        result.put("kind", Results.name(change.kind()));
        if (change.kind() == Commit.Kind.PUT) {
            result.put("value", Results.text(change.valueBytes()));
        } else if (change.kind() == Commit.Kind.ADD) {
            result.put("amount", Long.toString(change.amount()));
        }
        return result;
    }
}
