//! A way to a member that loses answers on command. It takes one connection, and refuses all later ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_tests::process::free_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

pub(super) struct Relay {
    pub(super) url: String,
    is_mute: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Relay {
    pub(super) async fn to(url: &str) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let listener = TcpListener::bind(&address).await.unwrap();
        let member = url.trim_start_matches("http://").to_owned();
        let is_mute = Arc::new(AtomicBool::new(false));
        let loses = Arc::clone(&is_mute);
        let task = tokio::spawn(async move {
            let (mut requests, mut client) = listener.accept().await.unwrap().0.into_split();
            drop(listener);
            let (mut answers, mut member) = TcpStream::connect(member).await.unwrap().into_split();
            let back = async {
                let mut bytes = [0; 4_096];
                while let Ok(count @ 1..) = answers.read(&mut bytes).await {
                    if !loses.load(Ordering::SeqCst) {
                        client.write_all(&bytes[..count]).await?;
                    }
                }
                Ok(())
            };
            let _ = tokio::try_join!(tokio::io::copy(&mut requests, &mut member), back);
        });
        Self {
            url: format!("http://{address}"),
            is_mute,
            task,
        }
    }

    pub(super) fn lose_answers(&self) {
        self.is_mute.store(true, Ordering::SeqCst);
    }

    pub(super) fn cut(&self) {
        self.task.abort();
    }
}
