package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;

import org.junit.Test;

/** Using a pending number before the commit is an error. */
public final class PendingNumberTest {
    /** A placeholder in a text could be stored or shown as if it were the number. */
    @Test
    public void textNeedsTheCommit() {
        PendingNumber number = new PendingNumber();
        assertThrows(IllegalStateException.class, () -> String.valueOf(number));
        number.set(-5);
        assertEquals("no -5", "no " + number);
    }
}
