/**
 * The client of Seriatim, a transaction sequencer. Start at {@link seriatim.Tables}, or for stores
 * of your own at {@link seriatim.Client}.
 *
 * <p>Pointers, versions, commit numbers and change IDs are unsigned 64-bit numbers in a {@code
 * long}: use {@link Long#compareUnsigned} and {@link Long#toUnsignedString(long)}.
 *
 * <p>A call that fails throws a {@link seriatim.SeriatimException}, or completes its future with
 * one. A bad argument throws {@link java.lang.IllegalArgumentException} or {@link
 * java.lang.NullPointerException} before anything is sent, also from a method that returns a
 * future.
 */
package seriatim;
