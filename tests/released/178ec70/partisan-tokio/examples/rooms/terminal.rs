//! One user at standard input and output, in place of a web server.

use partisan_tokio::membership::NodeSpec;
use tokio::sync::mpsc;

use super::chat::{Chat, Database, Result};

/// Prints the lines of a room, and says what the user types. The user has the name of the node.
pub async fn run(chat: &Chat<impl Database>, room: &str, me: &NodeSpec) -> Result<()> {
    let user = me.name().as_str();
    let mut guest = chat.enter(room, user).await?;
    println!("{me} listens; type a line for {room}, /who or /visit");
    let listen = async {
        loop {
            guest.read().await?.iter().for_each(|line| println!("{line}"));
        }
    };
    let talk = async {
        let mut typed = typed_lines();
        while let Some(text) = typed.recv().await {
            if text == "/who" {
                let mut users = chat.who(room).await?;
                users.sort();
                println!("{} present: {}", users.len(), users.join(", "));
            } else if text == "/visit" {
                match chat.visit(room).await {
                    Ok(visits) => println!("visit number {visits}"),
                    Err(error) => println!("not confirmed: {error}"),
                }
            } else if let Err(error) = chat.say(room, user, &text).await {
                println!("not confirmed: {error}");
            }
        }
        // Without input, the node goes on serving its rooms.
        std::future::pending().await
    };
    tokio::select! { biased; outcome = listen => outcome, outcome = talk => outcome }
}

/// Reads on a thread of its own, since a read of standard input cannot be canceled.
fn typed_lines() -> mpsc::Receiver<String> {
    let (sender, typed) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin()
            .lines()
            .map_while(|line| line.ok())
            .try_for_each(|it| sender.blocking_send(it))
    });
    typed
}
