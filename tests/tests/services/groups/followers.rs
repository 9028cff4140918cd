//! Many followers of one group.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use partisan_sim::services::{Simulation, Sweep};
use partisan_sim::tier;
use partisan_tokio::process::SpawnOptions;

use crate::support::{Outcome, SECOND, cluster, idle, pass};

#[test]
fn followers_share_one_list_which_is_current_from_the_start() {
    Sweep::new(0..1).run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let [here, there] = [0, 1].map(|it| cluster.node(it));
        let group = here.group("online").await?;
        let count = tier::pick(20, 2_000);
        for _ in 0..count {
            there.group("online").await?.join(there.spawn(idle).await?).await?;
        }
        pass(5 * SECOND).await;

        let viewers = try_join_all((0..count).map(async |_| -> Outcome<_> {
            let viewer = here.attach(SpawnOptions::default()).await?;
            group.join(viewer.id()).await?;
            let list = here.group("online").await?.follow_shared().await?;
            assert!(
                list.borrow().len() > count && list.borrow().binary_search(&viewer.id()).is_ok()
            );
            Ok((viewer, list))
        }))
        .await?;

        // Nobody reads meanwhile, and the first follower is gone.
        let (_members, lists): (Vec<_>, Vec<_>) = viewers.into_iter().skip(1).unzip();
        simulation.network().kill(there.id());
        pass(5 * SECOND).await;
        let list = lists[0].borrow().clone();
        assert_eq!(list[..], group.processes().await?);
        assert_eq!(list.len(), count - 1);
        assert!(lists.iter().all(|it| Arc::ptr_eq(&it.borrow(), &list)));
        assert_eq!(here.group_counts().followers, 1);

        drop(lists);
        assert!(group.follow_shared().now_or_never().is_none(), "a canceled call leaves nothing");
        pass(SECOND).await;
        assert_eq!(here.group_counts().followers, 0);

        let mut last = group.follow_shared().await?;
        here.shutdown().await;
        while last.changed().await.is_ok() {}
        assert!(group.follow_shared().await.is_err());
        Ok(())
    });
}

#[test]
fn each_of_many_followers_sees_the_loss_of_many_members() {
    Sweep::new(0..1).once().run(async |simulation: Simulation| -> Outcome {
        let cluster = cluster(&simulation, 2).await?;
        let [here, there] = [0, 1].map(|it| cluster.node(it));
        let group = here.group("online").await?;
        for _ in 0..100 {
            there.group("online").await?.join(there.spawn(idle).await?).await?;
        }
        pass(5 * SECOND).await;

        let mut lists = try_join_all((0..150).map(|_| group.follow())).await?;
        simulation.network().kill(there.id());
        lists[0].wait_for(|list| list.len() < 100).await?;
        pass(SECOND / 20).await;
        assert!(lists.iter().all(|list| list.borrow().is_empty()));
        Ok(())
    });
}
