// Package seriatim is the client of Seriatim, a transaction sequencer for stores that have no transactions of their own.
//
// # Tables
//
// [OpenTables] returns a [DB], which all goroutines share. [DB.Run] runs a function that reads and writes through a [TableTx],
// commits, and retries after a conflict. [DB.Snapshot] only reads, and [DB.Follow] delivers the commits in their order.
//
// [Key] makes keys from tuples. A [Query] reads from several tables in one request. [DB.Put], [DB.Page] and their like need no
// function. [DB.Consume] acts on each commit exactly once, and [DB.Work] performs the jobs of a queue. Package seriatimtest
// starts a server for a test.
//
// # Stores of your own
//
// [Connect] returns a [Client], which all goroutines share. [Client.Run] runs a function in a transaction, commits, and
// retries after a conflict. [Client.Begin] starts a transaction that the caller ends. A store writes its versions under
// [Tx.WritePointer], and reads those for which [Tx.Sees] is true.
//
// # Deadlines
//
// A call waits until the deadline of its context or, if that has none, for the client's timeout of 10 s. Until then it
// reconnects, follows a cluster's leader, and repeats its request after an overload. It returns promptly if its context is
// cancelled.
//
// # Errors
//
// [errors.Is] matches an error with the Err variables, and with the error of a context that has ended. [errors.As] finds the
// types that carry details. A commit that returned an error may still have succeeded: ask [OutcomeOf] or [Tx.Outcome].
package seriatim
